"""Text gives the same tokens however it is saved. An epoch repeats no token and uses no held-out token."""

import bz2
import gzip
import json
import lzma
import random
import re
from pathlib import Path

import numpy as np
import pytest
import torch
from byte_tokens import decode
from harness import configure
from hypothesis import given, settings
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.data import byte_pairs, token_files
from distsgd.runner.data.dataset import together
from distsgd.runner.data.documents import documents
from distsgd.runner.data.sampling import GlobalBatches
from distsgd.runner.data.text import END, encode, shakespeare, text
from distsgd.runner.data.tokens import Row, Tokens
from distsgd.runner.data.unpacking import decompressed
from distsgd.runner.errors import DataError

STORY = "Once upon a time there was a naïve café.\n\nIt had — “of course” — one guest.\n" * 20


def tokens_of(data, size=40):
    """All tokens of both parts, as the files have them."""
    return np.concatenate([part.windows(np.array([0]), len(part))[0] for part in (data.train, data.test)])


@given(st.lists(st.text(), max_size=5))
@settings(max_examples=200)
def test_tokens_decode_to_the_text_again(texts):
    assert decode(encode(texts)) == [each for each in texts if each]


SAVED = {
    "plain.txt": STORY.encode(),
    "windows.txt": STORY.replace("\n", "\r\n").encode("utf-8-sig"),
    "old_mac.txt": STORY.replace("\n", "\r").encode(),
    "notepad.txt": STORY.encode("utf-16"),
    "western.txt": STORY.encode("cp1252"),
    "packed.txt.gz": gzip.compress(STORY.encode()),
    "packed.dict.dz": gzip.compress(STORY.encode()),
    "packed.bz2": bz2.compress(STORY.encode()),
    "packed.xz": lzma.compress(STORY.encode()),
    "called_otherwise": gzip.compress(STORY.encode()),
    "lines.jsonl": (json.dumps({"id": 1, "text": STORY}) + "\n").encode(),
    "list.json": json.dumps([{"id": 1, "text": STORY}], indent=1).encode(),
    "texts.json": json.dumps([STORY]).encode(),
    "table.csv": b'id,text\r\n1,"' + STORY.replace("\n", "\r\n").encode() + b'"\r\n',
    "table.tsv": b'text\tid\n"' + STORY.encode() + b'"\t1\n',
    "lines.ndjson.gz": gzip.compress((json.dumps({"text": STORY}, ensure_ascii=False) + "\r\n\r\n").encode()),
}


@pytest.mark.parametrize("name", SAVED)
def test_a_text_is_the_same_however_it_was_saved(name, tmp_path):
    (tmp_path / name).write_bytes(SAVED[name])
    assert [*documents(tmp_path / name)] == [STORY]


def test_a_line_of_any_length(tmp_path):
    (tmp_path / "a.txt").write_text("word " * 500_000)
    assert np.array_equal(tokens_of(text(root=str(tmp_path))), encode(["word " * 500_000]))


GCIDE = Path("/usr/share/dictd/gcide.dict.dz")


@pytest.mark.needs("dictionary")
def test_a_dictionary_of_forty_million_characters():
    data = text(root=str(GCIDE), length=256)
    assert len(data.train) + len(data.test) > 39_000_000
    assert b"Webster" in data.train.windows(np.array([0]), 10_000)[0].astype(np.uint8).tobytes()


def test_a_folder_and_a_pattern(tmp_path):
    (tmp_path / "deeper").mkdir()
    for name, said in {
        "b.txt": "second " * 9,
        "a.txt": "first " * 9,
        "empty.txt": "",
        "deeper/c.txt": "third " * 9,
    }.items():
        (tmp_path / name).write_text(said)
    (tmp_path / ".DS_Store").write_bytes(b"\0\1\2")
    whole = encode(["first " * 9, "second " * 9, "third " * 9])
    assert np.array_equal(tokens_of(text(root=str(tmp_path), length=4)), whole)
    few = text(root=f"{tmp_path}/[ab].txt", length=4, held_out=0.25)
    assert np.array_equal(tokens_of(few), whole[: len(whole) - len("third " * 9) - 1])
    assert few.train_labels.tolist() == [0] * 14 + [1] * 7


WRONG = {
    "picture.png": (b"\x89PNG\r\n\x1a\n\0\0\0", "root", "picture.png"),
    "cut.gz": (gzip.compress(STORY.encode())[:-20], "root", "cut.gz cannot be read"),
    "lines.jsonl": (b'{"text": "a"}\n{"txt": "b"}\n', "column", "lines.jsonl:2", "'txt'"),
    "empty.txt": (b"", "root", "empty.txt", "no text"),
    "short.txt": (b"short", "length", "training"),
    "odd.bin": (b"abc", "root", "3 bytes", "16-bit"),
    "large.bin": (np.full(999, 60_000, dtype="<u2").tobytes(), "vocabulary", 60_000),
    "only_val.bin": (np.zeros(999, dtype="<u2").tobytes(), "root", "only_val.bin", "dataset.by_name=false"),
}


@pytest.mark.parametrize("name", WRONG)
def test_what_is_no_text_is_named(name, tmp_path):
    content, key, *facts = WRONG[name]
    (tmp_path / name).write_bytes(content)
    with refused(f"dataset.{key}", mentions=facts):
        text(root=str(tmp_path))


def test_no_file_and_no_root():
    with refused("dataset.root", None):
        configure("dataset=text", "model=gpt")
    with refused("dataset.root", "nowhere/*.txt", kind=DataError):
        text(root="nowhere/*.txt")


@pytest.mark.parametrize("kind", ["<u2", "<i4", "<u4", "npy"])
def test_tokens_are_the_same_in_numbers_of_any_kind(kind, tmp_path):
    most = 4 if kind == "<u2" else 256 if kind == "<i4" else 128_000
    tokens = np.random.default_rng(0).integers(0, most, 1000)
    if kind == "npy":
        np.save(tmp_path / "tokens.npy", tokens)
    else:
        tokens.astype(kind).tofile(tmp_path / "tokens.bin")
    data = text(root=str(tmp_path), length=8, vocabulary=most)
    assert tokens_of(data).tolist() == tokens.tolist()


def test_an_array_that_is_no_row_of_tokens(tmp_path):
    np.save(tmp_path / "tokens.npy", np.ones((4, 4)))
    with refused("dataset.root", mentions=("tokens.npy", "float64 (4, 4)", "1-D"), kind=DataError):
        text(root=str(tmp_path))


def test_what_is_held_out_of_token_files(tmp_path, monkeypatch):
    for name, count in {"medieval.bin": 5000, "fineweb_val_000000.bin": 3000}.items():
        (tmp_path / name).write_bytes(np.arange(count, dtype="<u2").tobytes())
    (tmp_path / "prepare.py").write_text("what made them")
    data = text(root=str(tmp_path), length=10)
    assert (len(data.train), len(data.test)) == (5000, 3000)
    monkeypatch.setattr(token_files, "MOST_EVALUATED", 200)
    assert text(root=str(tmp_path), length=10).test_size == 20
    assert text(root=str(tmp_path), length=10, test_samples=40).test_size == 40
    with refused("dataset.held_out", 0.3, mentions="fineweb_val_000000.bin"):
        text(root=str(tmp_path), length=10, held_out=0.3)


def header(magic):
    return np.array([magic, 1, 5000] + [0] * 253, dtype="<i4").tobytes()


@pytest.mark.parametrize(
    ("header", "kind"),
    [(b"", "<u2"), (header(20240520), "<u2"), (header(20240801), "<u4")],
    ids=["nanoGPT", "llm.c", "llm.c, Llama 3"],
)
def test_token_files_are_read_where_a_sample_lies(header, kind, tmp_path):
    numbers = np.random.default_rng(0).integers(0, 50_257, 15_000).astype(kind)
    for number, part in enumerate(np.split(numbers, 3)):
        name = "val.bin" if number == 2 else f"train_{number}.bin"
        (tmp_path / name).write_bytes(header + part.tobytes())
    data = text(root=str(tmp_path), length=64)
    assert (data.classes, data.train_size, data.test_size) == (50_257, 10_000 // 64 - 1, 4_999 // 64)
    assert np.array_equal(tokens_of(data), numbers)
    x, y = data.train_batch(torch.arange(data.train_size), seed=0, epoch=0)  # one sample spans both files
    [start] = [place for place in range(64) if np.array_equal(numbers[place : place + 64], x[0])]
    assert np.array_equal(x.reshape(-1), numbers[start : start + x.numel()])
    assert torch.equal(x.reshape(-1)[1:], y.reshape(-1)[:-1])
    if header:
        (tmp_path / "train_0.bin").write_bytes(header + numbers[:4000].tobytes())
        with refused("dataset.root", mentions=("train_0.bin", 4000, 5000), kind=DataError):
            text(root=str(tmp_path), length=64)


@given(st.lists(st.lists(st.integers(0, 9), max_size=9), min_size=1, max_size=5), st.integers(1, 6), st.integers(0, 40))
def test_a_row_of_parts_is_their_sum(parts, length, place):
    arrays = [np.array(part, dtype=np.uint8) for part in parts]
    whole, row = np.concatenate(arrays), Row(*arrays)
    before, rest = row.cut(place)
    assert (len(row), len(before)) == (len(whole), min(place, len(whole)))
    for part, same in ((row, whole), (before, whole[:place]), (rest, whole[place:])):
        if len(same) >= length:
            begins = np.arange(len(same) - length + 1)
            assert np.array_equal(part.windows(begins, length), [same[each : each + length] for each in begins])


def numbered(size=1000, test=200):
    """Return a dataset in which each token equals its position."""
    return Tokens(Row(np.arange(size)), Row(np.arange(size, size + test)), length=16, classes=size + test)


def test_an_epoch_sees_no_token_twice_and_none_that_is_held_out():
    data = numbered()
    starts = set()
    for epoch in range(20):
        x, y = data.train_batch(torch.randperm(data.train_size), seed=3, epoch=epoch)
        assert torch.equal(x + 1, y)
        assert len(x.unique()) == x.numel() >= 1000 - 2 * 16
        assert y.max() < 1000
        starts.add(int(x.min()))
    assert len(starts) > 5
    held_out = [x for x, _ in data.test_batches(5)]
    assert torch.equal(torch.cat(held_out).reshape(-1), torch.arange(1000, 1000 + 12 * 16))
    parts = [x for part in range(3) for x, _ in data.test_batches(5, part, 3)]
    assert torch.equal(torch.cat(parts), torch.cat(held_out))


def test_workers_together_see_what_one_with_a_larger_batch_sees():
    data = numbered()
    four = [data.batches(GlobalBatches(data.train_labels, 0, 4, 3), rank, 0) for rank in range(4)]
    one = data.batches(GlobalBatches(data.train_labels, 0, 1, 12), 0, 0)
    for draw in (0, 2, 7):
        apart = torch.cat([batches(draw)[0] for batches in four])
        assert torch.equal(apart, one(draw)[0])
        assert torch.equal(together(four, [draw] * 4)[0].flatten(0, 1), apart)


def test_the_first_so_many_samples():
    few = Tokens(Row(np.arange(1000)), Row(np.arange(200)), length=16, classes=1000, train_samples=7, test_samples=3)
    assert (few.train_size, few.test_size) == (7, 3)
    assert torch.cat([x for x, _ in few.test_batches(2)]).shape == (3, 16)
    with refused("dataset.test_samples", 13, mentions=[12]):
        Tokens(Row(np.arange(1000)), Row(np.arange(200)), length=16, classes=1000, test_samples=13)


def test_shakespeare_is_ten_documents():
    data = shakespeare()
    assert data.train_labels.unique().tolist() == [*range(9)]
    assert bytes(tokens_of(data)[:22].astype(np.uint8)) == b"THE COMEDY OF ERRORS\n\n"
    assert (tokens_of(data) == END).sum() == 10
    assert data.fingerprint() is None


@pytest.fixture
def kept(tmp_path, monkeypatch):
    """Provide an empty token cache."""
    monkeypatch.setenv("DISTSGD_CACHE", str(tmp_path / "kept"))
    return tmp_path / "kept/tokens"


def test_learnt_tokens_stand_for_the_same_text(kept, tmp_path):
    from tokenizers import Tokenizer

    root = tmp_path / "texts"
    root.mkdir()
    (root / "a.txt").write_text(STORY * 9)
    (root / "b.txt").write_text("Здравствуй, мир! 你好 👋\n" * 400)
    settings = {"root": str(root), "length": 8, "held_out": 0.2}
    plain, learnt = text(**settings), text(**settings, vocabulary=300)
    [folder] = kept.iterdir()
    tokenizer = Tokenizer.from_file(str(folder / "tokenizer.json"))
    assert learnt.classes == 300
    for part in ("train", "test"):
        bytes_, tokens = (
            getattr(data, part).windows(np.array([0]), len(getattr(data, part)))[0] for data in (plain, learnt)
        )
        said = tokenizer.decode(tokens.tolist(), skip_special_tokens=True)
        assert said == bytes_.astype(np.uint8).tobytes().replace(b"\xff", b"").decode(errors="ignore")
    assert len(learnt.test) * learnt.bytes_per_token == pytest.approx(len(plain.test), abs=3)
    assert [*learnt.train_labels.unique()] == [*plain.train_labels.unique()] == [0, 1]

    again = text(**settings, tokenizer=str(folder / "tokenizer.json"))
    assert np.array_equal(tokens_of(again), tokens_of(learnt))
    assert len([*kept.iterdir()]) == 2
    (root / "b.txt").write_text("another text " * 90)
    assert not np.array_equal(tokens_of(text(**settings, vocabulary=300))[-50:], tokens_of(learnt)[-50:])


TOKENIZER = byte_pairs._learnt([STORY], 300)
TOKENIZER.encode_special_tokens = True


@pytest.mark.slow
@given(st.lists(st.text() | st.sampled_from([STORY, "<|endoftext|>", "a\n\n b \n\tc\r\n"]), max_size=5))
def test_learnt_tokens_decode_to_the_text_again(texts):
    whole, begins = byte_pairs._encode(TOKENIZER, texts, np.uint16, whole=True)
    ends = [*begins[1:], len(whole)][: len(texts)]
    assert [TOKENIZER.decode(whole[a : b - 1].tolist()) for a, b in zip(begins, ends, strict=True)] == texts
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(
            byte_pairs, "PIECES", re.compile(byte_pairs.PIECES.pattern.replace(str(byte_pairs.LONGEST), "4"))
        )
        patched.setattr(byte_pairs, "AT_ONCE", 3)
        pieces, places = byte_pairs._encode(TOKENIZER, texts, np.uint16, whole=False)
    assert np.array_equal(pieces, whole)
    assert np.array_equal(places, begins)


def test_a_tokenizer_that_was_made_to_cut_and_pad(kept, tmp_path):
    TOKENIZER.save(str(tmp_path / "plain.json"))
    other = type(TOKENIZER).from_file(str(tmp_path / "plain.json"))
    other.enable_truncation(5)
    other.enable_padding(length=50_000)
    other.save(str(tmp_path / "other.json"))
    (root := tmp_path / "a.txt").write_text(STORY * 30)
    plain, same = (text(root=str(root), tokenizer=str(tmp_path / name)) for name in ("plain.json", "other.json"))
    assert np.array_equal(tokens_of(same), tokens_of(plain))


def test_a_tokenizer_that_is_none(kept, tmp_path):
    (tmp_path / "wrong.json").write_text("{}")
    for options, fact in (
        ({"vocabulary": 99}, "257"),
        ({"vocabulary": 999, "tokenizer": "mine.json"}, "dataset.tokenizer=mine.json"),
        ({"tokenizer": str(tmp_path / "wrong.json")}, "valid tokenizer.json"),
        ({"tokenizer": str(tmp_path / "nowhere.json")}, "No such file"),
    ):
        with refused(f"dataset.{next(iter(options))}", mentions=fact):
            shakespeare(**options)
    assert not kept.exists() or not [*kept.iterdir()]


@pytest.mark.parametrize("pack", [bz2.compress, lzma.compress])
def test_a_damaged_later_stream_is_refused(pack, tmp_path):
    (file := tmp_path / "text.packed").write_bytes(
        pack(b"first") + b"damaged" + pack(random.Random(0).randbytes(300_000))
    )
    with pytest.raises(DataError, match="damaged"):
        decompressed(file)
