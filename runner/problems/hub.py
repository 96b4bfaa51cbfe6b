"""The files of a pretrained model, in a folder or in the cache of the Hugging Face hub.

Only the launcher downloads. It asks the hub only for what the cache lacks, and the processes of a run never do.
"""

import hashlib
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.problems.hashes import Whole, of_all, sampled

TOKENIZER, PROCESSOR = "tokenizer.json", "preprocessor_config.json"
PREPROCESSING = (
    *(TOKENIZER, "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json", "chat_template.jinja"),
    *("vocab.json", "merges.txt", "tokenizer.model", PROCESSOR),
)
GENERATION, ADAPTERS = "generation_config.json", "adapter_config.json"
DESCRIPTION = ("config.json", GENERATION, *PREPROCESSING)
MORE_PREPROCESSING = ("chat_template.json", "additional_chat_templates/*.jinja", "processor_config.json")
"""These stay out of a folder's revision, which earlier runs depend on."""
WEIGHTS = ("model.safetensors", "pytorch_model.bin")  # in order of preference; either may be split into shards
BLOCKS, BLOCK = 256, 1 << 14  # the sample of each file: see `hashes.Whole`


def own_folder(name: str) -> Path | None:
    """Return the folder that `name` means, or None for a name on the hub."""
    path = Path(name).expanduser()
    is_path = name.startswith(("/", ".", "~")) or name.count("/") > 1 or path.is_file()
    require(path.is_dir() or not is_path, "model.name", name, "is not a folder", "name the folder with config.json")
    return path.absolute() if path.is_dir() else None


def describe(name: str, revision: str | None) -> tuple[Path, str]:
    """Get all files but the weights. Return their folder, and the commit or the hash of the folder's files."""
    if folder := own_folder(name):
        if base := base_of(folder):
            return _of_base(name, *base), _checked_hash(name, folder, revision)
        remedy = "name a folder that `save_pretrained` wrote"
        require((folder / "config.json").exists(), "model.name", name, "has no config.json", remedy)
        return folder, _checked_hash(name, folder, revision)
    folder = _cached(name, revision)
    if folder is None or not _is_described(folder):
        folder = _download(name, revision, (*DESCRIPTION, *MORE_PREPROCESSING))
    problem = "has no config.json, so it is no model of transformers or timm"
    require((folder / "config.json").exists(), "model.name", name, problem, "load it in your own function: model=net:f")
    return folder, folder.name


def adapters_in(folder: Path | None) -> dict[str, Any] | None:
    """Return peft's settings if the folder holds only adapters."""
    if folder is None or (folder / "config.json").exists() or not (folder / ADAPTERS).exists():
        return None
    try:
        return dict(json.loads((folder / ADAPTERS).read_bytes()))
    except (ValueError, TypeError) as error:
        raise ConfigError("model.name", folder, f"its {ADAPTERS} is damaged", "get the file again") from error


def base_of(folder: Path | None) -> tuple[str, str | None] | None:
    """Return the name and revision of the model that a folder's adapters belong to, or None for any other folder."""
    if (adapters := adapters_in(folder)) is None:
        return None
    name, remedy = adapters.get("base_model_name_or_path"), f"set base_model_name_or_path in its {ADAPTERS}"
    require(name and isinstance(name, str), "model.name", folder, "holds adapters that name no model", remedy)
    return str(name), None if Path(str(name)).is_dir() else adapters.get("revision")


def _of_base(adapters: str, name: str, revision: str | None) -> Path:
    try:
        require(not adapters_in(own_folder(name)), "model.name", name, "holds only adapters too")
        return describe(name, revision)[0]
    except ConfigError as error:
        remedy = f"restore that model, or correct base_model_name_or_path in {ADAPTERS}"
        problem = f"holds adapters for {name}, which {error.problem}"
        raise ConfigError("model.name", adapters, problem, remedy) from error


def tokenizer_files(folder: Path) -> list[Path]:
    """Return the files that say how to prepare a model's inputs."""
    return [path for pattern in (*PREPROCESSING, *MORE_PREPROCESSING) for path in sorted(folder.glob(pattern))]


def has_tokenizer(folder: Path) -> bool:
    return any((folder / name).exists() for name in (TOKENIZER, "vocab.json", "tokenizer.model"))


def fetch_weights(name: str, revision: str, folder: Path) -> None:
    if base := base_of(own_folder(name)):
        name, revision = base[0], folder.name  # the cache names a folder after its commit
    for weights in () if own_folder(name) else WEIGHTS:
        if not has_weights(folder):
            print(f"Downloading {weights} of {name}; it is cached", file=sys.stderr, flush=True)
            stem, ending = weights.split(".")
            _download(name, revision, [weights, f"{weights}.index.json", f"{stem}-*-of-*.{ending}"])
    require(has_weights(folder), "model.name", name, f"has no complete {' or '.join(WEIGHTS)}", "choose another model")


def has_weights(folder: Path) -> bool:
    for name in WEIGHTS:
        index = folder / f"{name}.index.json"
        try:
            shards = json.loads(index.read_bytes())["weight_map"].values() if index.exists() else [name]
        except (ValueError, LookupError) as error:
            raise ConfigError("model.name", folder, f"its {index.name} is damaged", "get the file again") from error
        if all((folder / shard).exists() for shard in {*shards}):
            return True
    return False


def find(name: str, revision: str | None) -> Path:
    """Return the folder of a model that the launcher has fetched. For adapters, that is the model they belong to."""
    if folder := own_folder(name):
        _checked_hash(name, folder, revision)
        return find(*base) if (base := base_of(folder)) else folder
    folder = _cached(name, revision)
    if folder is None:
        remedy = "set HF_HOME to a folder that all nodes share, and repeat the command"
        raise ConfigError("model.name", name, "is neither a folder nor in this machine's cache of the hub", remedy)
    return folder


def first_line(error: Exception) -> str:
    """Shorten an error of the Hugging Face libraries, which often has several paragraphs."""
    return str(error).strip().partition("\n")[0]


def _is_described(folder: Path) -> bool:
    """Another program may have cached only the model. timm's has its image statistics in config.json."""
    has_own_file = (folder / TOKENIZER).exists() or (folder / PROCESSOR).exists()
    return has_own_file or b'"pretrained_cfg"' in (folder / "config.json").read_bytes()


def _checked_hash(name: str, folder: Path, revision: str | None) -> str:
    """Hash the model's files. Refuse them if they are not the `revision`."""
    sample = hashlib.sha256()
    large: list[Path] = []
    of_base = ""
    weights = [path for each in WEIGHTS for path in folder.glob(each.replace(".", "*."))]
    if base := base_of(folder):
        weights += folder.glob("adapter_*")
        of_base = _revision_of(find(*base), base[0])
        sample.update(sampled(of_base).encode())
    for path in sorted(filter(Path.exists, [*weights, *(folder / each for each in DESCRIPTION)])):
        size = path.stat().st_size
        sample.update(f"{path.name} {size}".encode())
        large += [path] if size // BLOCKS > BLOCK else []
        with path.open("rb") as file:
            for start in range(0, size, max(BLOCK, size // BLOCKS)):
                file.seek(start)
                sample.update(file.read(BLOCK))
    found = f"files-{sample.hexdigest()[:12]}"
    if large or isinstance(of_base, Whole):
        whole = hashlib.sha256(f"{found} {of_base} {of_all(large)}".encode())
        found = Whole.of(f"files-{whole.hexdigest()[:12]}", found)
    remedy = "restore the files, or type the command without model.revision for a new run"
    is_same = revision in (None, found, sampled(found))
    require(is_same, "model.revision", revision, f"the files in {name} are now {found}", remedy)
    return found


def _revision_of(folder: Path, name: str) -> str:
    return _checked_hash(name, folder, None) if own_folder(name) else folder.name


def _cached(name: str, revision: str | None) -> Path | None:
    from huggingface_hub import errors, try_to_load_from_cache

    try:
        found = try_to_load_from_cache(name, "config.json", revision=revision)
    except errors.HFValidationError as error:
        remedy = "write it like distilbert/distilgpt2"
        raise ConfigError("model.name", name, "is neither a folder nor a valid name on the hub", remedy) from error
    return Path(found).parent if isinstance(found, str) else None


def _download(name: str, revision: str | None, files: Sequence[str]) -> Path:
    from huggingface_hub import errors, snapshot_download

    try:
        return Path(snapshot_download(name, revision=revision, allow_patterns=[*files]))
    except errors.RevisionNotFoundError as error:
        raise ConfigError("model.revision", revision, f"{name} has no such branch, tag or commit") from error
    except Exception as error:  # the errors of the hub's HTTP library differ between its versions
        cause = first_line(error)
        if isinstance(error, errors.GatedRepoError):
            problem, remedy = "needs a permission", "accept its terms on the hub, and run `hf auth login`"
        elif isinstance(error, errors.RepositoryNotFoundError):
            problem, remedy = "is neither a folder nor a model on the hub", "for a private one, run `hf auth login`"
        elif isinstance(error, errors.LocalEntryNotFoundError | errors.OfflineModeIsEnabled):
            problem = "is neither a folder nor wholly in the cache, and the hub cannot be reached or refuses it"
            remedy = f"check the name, the network and HF_HUB_OFFLINE; or run `hf download {name} --local-dir FOLDER` "
            remedy += "on another machine, and name a copy of that folder"
        else:
            problem, remedy = f"cannot be downloaded ({cause})", "check the name, the network and the room in HF_HOME"
        raise ConfigError("model.name", name, problem, remedy) from error
