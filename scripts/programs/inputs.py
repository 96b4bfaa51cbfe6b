"""Makes tiny models and data without a network: `python inputs.py NAME` fills the current folder.

Where a program names a model or a dataset of the Hub, a local folder of that name takes its place.
"""

import io
import json
import pickle
import random
import string
import struct
import sys
import wave
from importlib import import_module
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.parquet
import torch
from PIL import Image

transformers: Any = import_module("transformers")
SAMPLES = 64  # 16 steps for two processes with batches of 2
LETTERS = string.ascii_lowercase
SIZES = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}


def _text(words: int = 4) -> str:
    return " ".join(random.choices(LETTERS, k=words))


def _numbered(*tokens: str) -> dict[str, int]:
    return {token: number for number, token in enumerate(tokens)}


def _file(name: str) -> Path:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    return Path(name)


def _write_rows(name: str, rows: list[dict[str, Any]]) -> None:
    _file(name).write_text("".join(json.dumps(row) + "\n" for row in rows))


def _write_dataset(name: str, config: str, **splits: list[dict[str, Any]]) -> None:
    for split, rows in splits.items():
        _write_rows(f"{name}/{split}.json", rows)
    files = [{"split": split, "path": f"{split}.json"} for split in splits]
    configs = json.dumps([{"config_name": config, "data_files": files}])
    _file(f"{name}/README.md").write_text(f"---\nconfigs: {configs}\n---\n")


def _write_bert(name: str, **settings: Any) -> tuple[Any, Any]:
    vocabulary = _numbered("[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *LETTERS)
    tokenizer = transformers.BertTokenizer(vocab=vocabulary, model_max_length=32)
    config = transformers.BertConfig(vocab_size=len(tokenizer), max_position_embeddings=32, **SIZES, **settings)
    model = transformers.BertForSequenceClassification(config)
    tokenizer.save_pretrained(name)
    model.save_pretrained(name)
    return model, tokenizer


def language() -> None:
    end = "<|endoftext|>"
    tokenizer = transformers.GPT2Tokenizer(vocab=_numbered(end, "Ġ", ".", *LETTERS), merges=[], pad_token=end)
    tokenizer.save_pretrained("model")
    special = {"bos_token_id": 0, "eos_token_id": 0, "pad_token_id": 0}
    config = transformers.LlamaConfig(vocab_size=len(tokenizer), attention_dropout=0.1, **special, **SIZES)
    transformers.LlamaForCausalLM(config).save_pretrained("model")
    for split, count in ("train", SAMPLES), ("test", 8):
        _write_rows(f"texts/{split}.json", [{"text": _text(8) + "."} for _ in range(count)])  # 16 tokens
    for name, keys in ("preferences", "prompt chosen rejected"), ("instructions", "instruction input output"):
        _write_rows(f"{name}/train.json", [{key: _text() for key in keys.split()} for _ in range(SAMPLES)])
    _write_rows("instructions/dataset_info.json", [{"tiny": {"file_name": "train.json"}}])


def digits(images_to_train: int = 60_000) -> None:
    """The script splits exactly 60,000 images. Scripts look in three places, and would download what it misses."""
    for name, count in ("train", images_to_train), ("t10k", 64):
        images = struct.pack(">4I", 2051, count, 28, 28) + random.randbytes(count * 28 * 28)
        labels = struct.pack(">2I", 2049, count) + bytes(random.choices(range(10), k=count))
        for place in "data", "pytorch-lightning/examples/Datasets", "pytorch-lightning/Datasets":
            _file(f"{place}/MNIST/raw/{name}-images-idx3-ubyte").write_bytes(images)
            _file(f"{place}/MNIST/raw/{name}-labels-idx1-ubyte").write_bytes(labels)


def few_digits() -> None:
    digits(2 * SAMPLES)


def pictures(images_to_train: int = SAMPLES) -> None:
    for split, count in ("train", images_to_train), ("val", 8):
        for number in range(count):
            image = Image.frombytes("RGB", (16, 16), random.randbytes(16 * 16 * 3))
            image.save(_file(f"pictures/{split}/{number % 8}/{number}.png"))


def many_pictures() -> None:
    pictures(4 * SAMPLES)


def insects() -> None:
    """Make one batch, because the tutorial trains a ResNet for 50 epochs. Its older versions have no `data/`."""
    torchvision = import_module("torchvision")
    images = {"ants": Image.new("RGB", (16, 16), "brown"), "bees": Image.new("RGB", (16, 16), "yellow")}
    for folder in "hymenoptera_data", "data/hymenoptera_data":
        for kind, image in images.items():
            for name in f"train/{kind}/0", f"train/{kind}/1", f"val/{kind}/72100438_73de9f17af":  # it shows that bee
                image.save(_file(f"{folder}/{name}.jpg"))
    model = torchvision.models.resnet18()
    prepare = torchvision.models.ResNet18_Weights.IMAGENET1K_V1.transforms()
    batch = torch.stack([prepare(image) for image in images.values()])
    torch.optim.swa_utils.update_bn([batch], model)  # or its evaluations would be noise
    torch.save(model.state_dict(), _file("torch_home/hub/checkpoints/resnet18-f37072fd.pth"))


def boxes() -> None:
    for split, count in ("train", 2 * SAMPLES), ("val", 8):
        for number in range(count):
            left, top = random.choices(range(32), k=2)
            image = Image.frombytes("RGB", (64, 64), random.randbytes(64 * 64 * 3))
            image.paste(("red", "blue")[number % 2], (left, top, left + 32, top + 32))
            image.save(_file(f"images/{split}/{number}.png"))
            label = f"{number % 2} {(left + 16) / 64} {(top + 16) / 64} 0.5 0.5\n"
            _file(f"labels/{split}/{number}.txt").write_text(label)
    _file("boxes.yaml").write_text("train: images/train\nval: images/val\nnames: [red, blue]\n")
    _file("Ultralytics/Arial.ttf").touch()  # or it downloads that font


def nothing() -> None:
    """The program makes its own data."""


def letters() -> None:
    for split in "train", "val":
        _file(f"data/letters/{split}.bin").write_bytes(struct.pack("<4096H", *random.choices(range(26), k=4096)))
    _file("data/letters/meta.pkl").write_bytes(pickle.dumps({"vocab_size": 26}))


def diffusion() -> None:
    diffusers = import_module("diffusers")
    names = [f"{number}.png" for number in range(SAMPLES)]
    for name in names:
        image = Image.frombytes("RGB", (16, 16), random.randbytes(16 * 16 * 3))
        image.save(_file(f"images/{name}"))
        image.save(_file(f"captioned/{name}"))
    _write_rows("captioned/metadata.jsonl", [{"file_name": name, "text": _text()} for name in names])
    sizes = {"sample_size": 16, "block_out_channels": [8], "layers_per_block": 1, "norm_num_groups": 4}
    blocks = {"down_block_types": ["DownBlock2D"], "up_block_types": ["UpBlock2D"]}
    diffusers.UNet2DModel(**sizes, **blocks).save_config("unet")
    vocabulary = _numbered("<|startoftext|>", "<|endoftext|>", *LETTERS, *(f"{each}</w>" for each in LETTERS))
    config = transformers.CLIPTextConfig(vocab_size=len(vocabulary), bos_token_id=0, eos_token_id=1, **SIZES)
    diffusers.StableDiffusionPipeline(
        vae=diffusers.AutoencoderKL(**sizes),
        text_encoder=transformers.CLIPTextModel(config),
        tokenizer=transformers.CLIPTokenizer(vocab=vocabulary, merges=[], model_max_length=40),
        unet=diffusers.UNet2DConditionModel(**sizes, **blocks, cross_attention_dim=16, attention_head_dim=2),
        scheduler=diffusers.DDPMScheduler(steps_offset=1, clip_sample=False),
        safety_checker=None,
        feature_extractor=None,
        requires_safety_checker=False,
    ).save_pretrained("model")


def paraphrases() -> None:
    _write_bert("bert-base-cased")
    rows = [{"idx": each, "sentence1": _text(), "sentence2": _text(), "label": each % 2} for each in range(640)]
    _write_dataset("nyu-mll/glue", "mrpc", train=rows, validation=rows[:64])


def falling_loss() -> None:
    """Make a regression whose loss falls for about 40 steps of DDP, until Adam overshoots.

    The script stops after 5 batches without a new lowest loss. On random labels, that is too soon for a kill.
    """
    model, tokenizer = _write_bert(
        "bert-base-cased", num_labels=1, hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0
    )
    output = model(**tokenizer("a b", "c d", return_tensors="pt")).logits.sum()
    output.backward()
    summed_lr = sum(4e-7 * step for step in range(40))  # the script's warm-up; Adam moves each weight this far
    distance = summed_lr * sum(each.grad.abs().sum().item() for each in model.parameters())
    labels = [output.item() + distance * random.gauss(1, 0.02) for _ in range(1024)]
    rows = [{"idx": 0, "sentence1": "a b", "sentence2": "c d", "label": label} for label in labels]
    _write_dataset("nyu-mll/glue", "mrpc", train=rows, validation=[rows[0] | {"label": 0.0}] * 64)


def _sound() -> bytes:
    content = io.BytesIO()
    with wave.open(content, "wb") as file:
        file.setparams((1, 2, 16_000, 0, "NONE", ""))
        file.writeframes(random.randbytes(16_000))
    return content.getvalue()


def speech() -> None:
    special = "<|endoftext|>", "<|startoftranscript|>", "<|notimestamps|>"
    tokenizer = transformers.WhisperTokenizer(vocab=_numbered(*special, "Ġ", *LETTERS), merges=[], pad_token=special[0])
    extractor = transformers.WhisperFeatureExtractor(chunk_length=1)
    transformers.WhisperProcessor(extractor, tokenizer).save_pretrained("model")
    sizes = {"layers": 1, "attention_heads": 2, "ffn_dim": 32}
    config = transformers.WhisperConfig(
        vocab_size=len(tokenizer),
        d_model=16,
        dropout=0.1,
        max_source_positions=50,
        decoder_start_token_id=1,
        begin_suppress_tokens=None,
        **{f"{token}_token_id": 0 for token in ("pad", "bos", "eos")},
        **{f"{part}_{key}": size for part in ("encoder", "decoder") for key, size in sizes.items()},
    )
    transformers.WhisperForConditionalGeneration(config).save_pretrained("model")
    audio = {"_type": "Audio", "sampling_rate": 16_000, "mono": False}  # so librosa needs no other package
    features = {"audio": audio, "text": {"_type": "Value", "dtype": "string"}}
    rows = [{"audio": {"bytes": _sound(), "path": f"{each}.wav"}, "text": _text()} for each in range(SAMPLES)]
    table = pyarrow.Table.from_pylist(rows, metadata={"huggingface": json.dumps({"info": {"features": features}})})
    pyarrow.parquet.write_table(table, _file("speech/train.parquet"))


def entailment() -> None:
    _write_bert("model")
    pairs = [{"premise": _text(), "hypothesis": _text(), "label": each % 3} for each in range(10_000)]
    _write_dataset("sentence-transformers/all-nli", "pair-class", train=pairs, dev=pairs[:1000])
    scores = [{"sentence1": _text(), "sentence2": _text(), "score": random.random()} for _ in range(16)]
    _write_dataset("sentence-transformers/stsb", "default", validation=scores, test=scores)


if __name__ == "__main__":
    random.seed(0)
    torch.manual_seed(0)
    globals()[sys.argv[1]]()
