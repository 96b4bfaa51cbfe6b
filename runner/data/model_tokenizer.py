"""A pretrained model's tokenizer as transformers opens it, and the tokens with which its texts begin and end."""

import contextlib
import copy
from functools import lru_cache
from pathlib import Path
from typing import Any

from distsgd.runner.data.fingerprint import of_content, of_files
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.problems import hub
from distsgd.runner.problems.hugging_face import quiet

MARKS = ("tokens", "text")  # the values of dataset.marks


class ModelTokenizer:
    """Opens a model's folder, or a single tokenizer.json."""

    def __init__(self, path: Path) -> None:
        import transformers

        library: Any = transformers
        if path.is_dir():
            self.whole = library.AutoTokenizer.from_pretrained(path, trust_remote_code=False)
        else:
            self.whole = library.PreTrainedTokenizerFast(tokenizer_file=str(path))
        self.core = copy.deepcopy(self.whole.backend_tokenizer)
        self.core.no_truncation()
        self.core.no_padding()
        self.begin, self._last = self._around_a_text()
        self.core.post_processor = None  # it would also trim the offsets
        added = self.core.get_added_tokens_decoder()
        self.added = {number: token.content for number, token in added.items()}
        self.special = {token.content for token in added.values() if token.special}
        self.size: int = max(self.core.get_vocab().values()) + 1  # ids may have gaps
        self.embedded, stops = _of_model(path) if path.is_dir() else (None, [])
        self.stops = [each for each in stops or [self.whole.eos_token_id] if each is not None and 0 <= each < self.size]

    def _around_a_text(self) -> tuple[list[int], list[int]]:
        found = self.core.encode("a")
        inside = [at for at, sequence in enumerate(found.sequence_ids) if sequence is not None]
        return (found.ids[: inside[0]], found.ids[inside[-1] + 1 :]) if inside else (found.ids, [])

    @property
    def end(self) -> list[int]:
        """The tokens after a document. The last is one at which `generate` stops."""
        if not self.stops or {*self._last} & {*self.stops}:
            return self._last
        return [*self._last, self.whole.eos_token_id if self.whole.eos_token_id in self.stops else self.stops[0]]

    def classes(self, largest: int) -> int:
        """Return the size of the vocabulary. A tokenizer may know tokens that its model lacks, as Gemma 3's does."""
        return min(self.size, self.embedded) if self.embedded and largest < self.embedded else self.size

    def text_of(self, ids: list[int]) -> str:
        return str(self.core.decode(ids, skip_special_tokens=False))


def _of_model(folder: Path) -> tuple[int | None, list[int]]:
    """Return the number of tokens that the model embeds, and those at which it stops. The folder may lack a model."""
    import transformers

    library: Any = transformers
    embedded = stops = None
    with contextlib.suppress(OSError, ValueError):  # nor can we open a model that brings its own code
        settings = library.AutoConfig.from_pretrained(folder, trust_remote_code=False)
        embedded = getattr(settings.get_text_config(), "vocab_size", None)
        stops = library.GenerationConfig.from_model_config(settings).eos_token_id
    if (folder / hub.GENERATION).exists():
        stops = library.GenerationConfig.from_pretrained(folder).eos_token_id
    return embedded, [stops] if isinstance(stops, int) else [*(stops or ())]


def content_of(given: str) -> str:
    """Hash the files that decide a text's tokens."""
    path, remedy = Path(given).expanduser(), "give a model's folder, or the path of a tokenizer.json"
    require(path.is_file() or hub.has_tokenizer(path), "dataset.tokenizer", given, "is no tokenizer", remedy)
    if path.is_file():
        return of_content(of_files([path]))
    paths = [*hub.tokenizer_files(path), *filter(Path.exists, (path / "config.json", path / hub.GENERATION))]
    return of_content([each.name for each in paths], of_files(paths))


def opened(given: str) -> ModelTokenizer:
    return _opened(given, content_of(given))


@lru_cache(maxsize=1)
def _opened(given: str, content: str) -> ModelTokenizer:
    try:
        with quiet():
            return ModelTokenizer(Path(given).expanduser())
    except Exception as error:  # each file format has its own errors
        remedy = "pip install 'distsgd[pretrained]'" if isinstance(error, ImportError) else "check its files"
        problem = f"transformers cannot open it as a fast tokenizer ({hub.first_line(error)})"
        raise ConfigError("dataset.tokenizer", given, problem, remedy) from error
