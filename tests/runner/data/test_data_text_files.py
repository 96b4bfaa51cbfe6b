"""Text files are read correctly, or refused with the place of the problem. Their names decide the split."""

import csv
import gzip
import io
import json
import re
import shutil
import sys

import numpy as np
import pyarrow.parquet
import pytest
import torch
from byte_tokens import decode
from harness import configure
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.data import delimited, text_files
from distsgd.runner.data.documents import documents
from distsgd.runner.data.files import notes
from distsgd.runner.data.reading import Reading
from distsgd.runner.data.text import shakespeare, text
from distsgd.runner.errors import DataError
from distsgd.runner.settings.identity import identity

TEXTS = ["One, two; three.", 'She said "no".', "Two\nlines"]
RECORDS = [{"id": number, "text": each} for number, each in enumerate(TEXTS)]
LINES = "".join(json.dumps(record) + "\n" for record in RECORDS)


@pytest.fixture(autouse=True)
def _no_notes():
    notes.clear()
    yield
    notes.clear()


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def table(separator=",", name="text", texts=TEXTS):
    out = io.StringIO()
    csv.writer(out, delimiter=separator, lineterminator="\n").writerows([("id", name), *enumerate(texts)])
    return out.getvalue()


def parquet(**columns):
    out = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table(columns), out, row_group_size=2)
    return out.getvalue()


def zstd(content):
    return pyarrow.compress(content.encode(), "zstd", asbytes=True)


USUAL = {
    "a.jsonl": LINES,
    "a.json": json.dumps(RECORDS, indent=1),
    "a.csv": table(),
    "a.tsv": table("\t"),
    "empty_rows.csv": table() + "\n,\n",
    "a.parquet": parquet(id=[0, 1, 2, 3], text=[*TEXTS, None]),
    "two_frames.jsonl.zst": zstd(LINES[:20]) + zstd(LINES[20:]),
    "pzstd.jsonl.zst": b"\x50\x2a\x4d\x18\4\0\0\0size" + zstd(LINES),
}
CORRECTED = {
    "lines.json": LINES,
    "c4.00000-of-01024.json.gz": gzip.compress(LINES.encode()),
    "indented.json": "\n".join(json.dumps(record, indent=1) for record in RECORDS),
    "wrapped.json": json.dumps({"tags": ["a"], "data": RECORDS}),
    "null.json": json.dumps([*RECORDS, {"text": None}, {"text": float("nan")}, None]),
    "pandas.json": json.dumps({"text": dict(enumerate(TEXTS))}),
    "columns.json": json.dumps({"text": TEXTS}),
    "semicolons.csv": table(";"),
    "tabs.csv": table("\t"),
    "capital.csv": table(name="Text"),
    "spaces.csv": re.sub(r"(?m)^(id|\d),", r"\1, ", table()),
    "title.csv": "My stories,\n\n" + table(),
    "titled_text.csv": "Text;\n" + table(";"),
    "line_of_spaces.csv": table() + "  \n",
    "hint.csv": "sep=;\n" + table(";"),
    "joined.csv": table(texts=TEXTS[:1]) + table(texts=TEXTS[1:]),
    "spreadsheet.csv": table("\t").encode("utf-16"),
}


@pytest.mark.parametrize("name", USUAL | CORRECTED)
def test_every_form_gives_the_same_texts(name, tmp_path):
    reading = Reading()
    assert [*documents(write(tmp_path / name, (USUAL | CORRECTED)[name]), reading)] == TEXTS
    assert reading.findings["corrections"] == ["text_markup"] * (name in CORRECTED)


@given(st.lists(st.text('a ,;|"\n', min_size=1)), st.sampled_from(",;\t|"))
def test_a_properly_quoted_table_is_always_read(texts, separator):
    rows = delimited.rows(table(separator, texts=texts), "a.csv", ".csv", Reading())
    assert [row["text"] for _, row in rows] == texts


@pytest.mark.parametrize("texts", [['"It is late.', "Yes."], ['"Go," he said.'], ['"It is late.', "b", 'Go home."']])
def test_tab_separated_files_need_no_quoting(texts, tmp_path):
    path = write(tmp_path / "a.tsv", "id\ttext\n" + "".join(f"x\t{each}\n" for each in texts))
    assert [*documents(path)] == texts


def test_a_space_after_a_closing_quote_is_read_as_released(tmp_path):
    assert [*documents(write(tmp_path / "a.csv", 'id,text\n"1" ,"a, b" \n2,c\n'))] == ["a, b ", "c"]


def test_quoted_code_with_tabs_stays_one_text(tmp_path):
    texts = ["def f():\n\treturn 1", "b"]
    assert [*documents(write(tmp_path / "a.tsv", table("\t", texts=texts)))] == texts


def test_a_quoted_text_that_may_have_swallowed_rows_is_pointed_out(tmp_path):
    path, reading = write(tmp_path / "a.csv", 'text,kind\n"open,a\nsecond,b\nis 5",c\n'), Reading()
    assert len([*documents(path, reading)]) == 1
    assert [*reading.findings["notes"].values()] == [f"{path}:2"]


def test_a_quoted_text_that_ends_with_a_line_break_is_ordinary(tmp_path):
    path, reading = write(tmp_path / "a.csv", 'text,kind\n"well, why?\n",a\nsecond,b\n'), Reading()
    assert len([*documents(path, reading)]) == 2
    assert not reading.findings["notes"]


def test_without_a_column_a_file_is_plain_text(tmp_path):
    data = text(root=str(write(tmp_path / "a.json", LINES)), length=2, column=None)
    assert (decode(np.concatenate([data.train.some(), data.test.some()])), data.corrections) == ([LINES], ())


REFUSED = {
    "commas.csv": ("id,text\n1,a\n2,b, c\n", "root", ":3:", "2 cells", "has 3"),
    "short.csv": ('id,text\n1,"a\nb"\n2\n', "root", ":4:", "2 cells", "has 1"),
    "broken.csv": ("id,text,label\n1,a\nb,good\n", "root", ":3:", "3 cells"),
    "open.csv": ('id,text\n1,"a\n2,b\n', "root", ":2:", "not closed"),
    "closed_later.csv": ('id,text\n1,"a\n2,b\n3,c"\n', "root", ":2:", "not closed"),
    "twice.csv": ("text,text\na,b\n", "column", ":1:", "duplicate"),
    "kind.csv": ("kind,body\ntext,a\nimage,b\n", "column", ":1:", "'kind', 'body'"),
    "cut.json": (LINES[:-5], "root", ":3:", "JSON"),
    "fenced.jsonl": (f"```json\n{LINES}```\n", "root", ":1:", "```json"),
    "fenced.csv": (f"{table()}```\n", "root", ":6:", "```"),
    "number.json": ('[{"text": "a"}, {"text": 5}]', "column", "record 2: 5", "string"),
    "tags.json": ('{"story": "a", "tags": ["b"]}', "column", "'story', 'tags'"),
    "splits.json": (json.dumps({"train": RECORDS, "test": RECORDS}), "column", "'train', 'test'"),
    "cut.parquet": (USUAL["a.parquet"][:-9], "root", "parquet file", "download"),
    "cut.jsonl.zst": (zstd(LINES)[:-9], "root", "zstd file", "download"),
    "lines.txt": (LINES, "root", "lines.jsonl", "dataset.column=null"),
    "list.txt": (json.dumps(RECORDS), "root", "list.jsonl"),
    "chats.txt": ('{"prompt": "a", "completion": "b"}', "root", "chats.jsonl"),
    "spreadsheet.txt": (table("\t"), "root", "spreadsheet.csv"),
    "part-0": (USUAL["a.parquet"], "root", ".parquet"),
    "book.pdf": ("%PDF-1.4\n", "root", "pdftotext"),
    "book.docx": (b"PK\3\4\x14\0", "root", "pandoc"),
    "pointer.parquet": ("version https://git-lfs.github.com/spec/v1\n", "root", "git lfs pull"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_could_be_misread_is_refused_with_its_place(name, tmp_path):
    content, key, *facts = REFUSED[name]
    with refused(f"dataset.{key}", mentions=(name, *facts), kind=DataError):
        [*documents(write(tmp_path / name, content))]


@pytest.mark.parametrize(("kind", "command"), [("zip", "unzip"), ("gztar", "tar -xf")])
def test_an_archive_is_refused_with_the_command_that_unpacks_it(kind, command, tmp_path):
    archive = shutil.make_archive(str(tmp_path / "all"), kind, write(tmp_path / "in/a.txt", "words").parent)
    with refused("dataset.root", mentions=f"`{command} {archive}`", kind=DataError):
        text(root=archive)


@pytest.mark.parametrize(
    ("name", "module", "advice"),
    [("a.parquet", "pyarrow.parquet", ("distsgd[text]", "duckdb")), ("two_frames.jsonl.zst", "compression", "zstd -d")],
)
def test_without_its_library_a_converter_is_named(name, module, advice, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, module, None)
    with refused("dataset.root", mentions=advice, kind=DataError):
        [*documents(write(tmp_path / name, USUAL[name]))]


def test_another_column_can_be_named(tmp_path):
    forms = {"a.csv": table(name="story"), "a.json": LINES.replace("text", "story"), "a.parquet": parquet(story=TEXTS)}
    for name, content in forms.items():
        root = str(write(tmp_path / name, content))
        with refused("dataset.column", "text", mentions=("'story'", "dataset.column=NAME"), kind=DataError):
            text(root=root, length=2)
        data = text(root=root, length=2, column="story")
        assert decode(np.concatenate([data.train.some(), data.test.some()])) == TEXTS


@pytest.mark.parametrize("mark", ["<|endoftext|>", "\n<|endoftext|>\n", "<|end_of_text|>\n", "</s>"])
def test_end_marks_separate_documents(mark, tmp_path):
    marked = text(root=str(write(tmp_path / "a.txt", mark.join(TEXTS) + mark)), length=2)
    assert marked.fingerprint() == text(root=str(write(tmp_path / "a.jsonl", LINES)), length=2).fingerprint()
    assert marked.corrections == ("document_marks",)


@pytest.mark.parametrize("content", ["Now <s>9</s> 5", "<s>9</s> 5", "{a} b", "[1] A note", "text\nb", "Hello, text\n"])
def test_plain_text_stays_as_it_is(content, tmp_path):
    assert [*documents(write(tmp_path / "a.txt", content))] == [content]


@pytest.mark.parametrize(
    ("train", "held_out", "left_out"),
    [
        ("train.txt", "valid.txt", "input.txt"),
        ("wiki.train.raw", "wiki.valid.raw", "README.md wiki.test.raw"),
        ("c4-train.0-of-2.json.gz", "c4-validation.0-of-1.json.gz", "dataset_infos.json"),
        ("news.train", "news.dev", "news.test"),
        ("train/a.txt train/turing_test.txt", "test/night_train.txt", ""),
        ("train/part-0.bin", "val/part-0.bin", "meta.pkl test/part-0.bin"),
        ("extra.bin train.bin", "test.bin", ""),
        ("corpus.txt", "my_validation.txt", ""),
        ("a.txt b.txt wiki.txt", "wiki_test.txt", ""),
        ("input.txt", "", "prepare.py readme.md"),
        ("latest.txt medieval.txt testament.txt", "", ""),
        ("a.txt b.txt c.txt d.txt dev/e.txt night_train.txt turing_test.txt", "", ""),
        ("a.py b.py notes.txt", "", "LICENSE"),
        ("emma.txt the_great_train_robbery.txt the_turing_test.txt ulysses.txt", "", ""),
        ("model.py test.py train.py utils.py", "", ""),
        ("corpus.txt", "dev.txt validation_set.txt", "LICENSE-MIT README_data.md prep.R test_data.txt"),
        ("traindata.txt", "valdata.txt", "testdata.txt"),
        ("a.txt b.txt c.txt", "wiki_valid.txt", "wiki_test.txt"),
        ("a.txt b.txt c.txt train.txt", "dev.txt", ""),
        ("shard0.bin shard1.bin", "eval.bin", ""),
        ("valid.txt", "", ""),
        ("README.md", "", ""),
    ],
)
def test_names_state_the_split(train, held_out, left_out, tmp_path):
    root = tmp_path / "val/test"
    expected = [[write(root / name, "words") for name in names.split()] for names in (train, held_out, left_out)]
    for named in (root, root / "**/*"):
        assert text_files.split(text_files.files(str(named))) == text_files.Split(*expected)


def test_validation_text_is_held_out_and_the_files_are_named(tmp_path):
    for name in ("train", "valid", "test"):
        write(tmp_path / f"{name}.txt", name * 20)
    data = text(root=str(tmp_path), length=4)
    assert (decode(data.train.some()), decode(data.test.some())) == (["train" * 20], ["valid" * 20])
    assert data.corrections == ("text_split",)
    assert next(iter(notes)).startswith("training on train.txt; held out: valid.txt; left out: test.txt")
    alike = text(root=str(tmp_path), length=4, by_name=False)
    assert (len(alike.train) + len(alike.test), alike.corrections) == (283, ())


@pytest.mark.parametrize(("name", "corrections"), [("val", ()), ("test", ("text_split",))])
def test_held_out_tokens_are_not_trained_on(name, corrections, tmp_path):
    np.full(500, 5, "<u2").tofile(tmp_path / "train.bin")
    np.full(500, 9, "<u2").tofile(tmp_path / f"{name}.bin")
    write(tmp_path / "prepare.py", "import numpy")
    data = text(root=str(tmp_path), length=4)
    assert ({*data.train.some()}, {*data.test.some()}, data.corrections) == ({5}, {9}, corrections)


def test_cached_tokens_follow_the_settings_and_keep_their_corrections(tmp_path, monkeypatch):
    monkeypatch.setenv("DISTSGD_CACHE", str(tmp_path / "cache"))
    root = write(tmp_path / "a.csv", "Title\nstory,text\n" + "a long story,words\n" * 99)
    settings = {"root": str(root), "length": 2, "vocabulary": 260}
    first, said = text(**settings), {*notes}
    notes.clear()
    assert text(**settings).corrections == first.corrections == ("text_markup",)
    assert {*notes} == said
    assert text(**settings, column="story").fingerprint() != first.fingerprint()


@pytest.mark.parametrize("name", ["a.bin", "raw.npy"])
@pytest.mark.parametrize(
    ("kind", "vocabulary"),
    [("u1", 4), ("u1", 65), ("<i8", 128_000), *((k, v) for k in ("<u2", "<i4", "<i8") for v in (4, 65, 300, 65_536))],
)
def test_the_width_of_tokens_is_detected(name, kind, vocabulary, tmp_path):
    random = np.random.default_rng(0)
    for tokens in (random.integers(0, vocabulary, 5001), random.zipf(1.2, 5000) % vocabulary):
        data = text(root=str(write(tmp_path / name, tokens.astype(kind).tobytes())), length=4, vocabulary=vocabulary)
        assert np.array_equal(np.concatenate([data.train.some(), data.test.some()]), tokens)
        assert data.corrections == ("token_width",) * (kind in ("u1", "<i8"))


@pytest.mark.parametrize("content", ["A boat goes down the river.\n", "Лодка плывёт вниз по реке.\n"])
def test_an_unclear_width_is_asked_for(content, tmp_path):
    root = str(write(tmp_path / "a.bin", content * 100))
    with refused("dataset.token_bits", None, mentions="dataset.token_bits=8"):
        text(root=root, length=4)
    data = text(root=root, length=4, token_bits=8)
    assert data.classes == 256
    assert data.train.some().tobytes().startswith(content.encode())
    with refused("dataset.token_bits", 12, mentions=(8, 16, 32, 64)):
        text(root=root, token_bits=12)


def test_negative_tokens_are_refused(tmp_path):
    tokens = np.array([*range(999), -100])
    np.save(tmp_path / "16.npy", tokens.astype("<i2"))
    tokens.astype("<i4").tofile(tmp_path / "32.bin")
    tokens.tofile(tmp_path / "64.bin")
    for path in tmp_path.iterdir():
        with refused("dataset.root", mentions=("negative", -100), kind=DataError):
            text(root=str(path), length=4)


def test_the_evaluated_samples_are_spread_over_the_held_out_text(tmp_path):
    for name in ("train", "val"):
        np.save(tmp_path / name, np.arange(1001))
    data = text(root=str(tmp_path), length=10, evaluated_samples=5)
    for parts in (1, 3):
        x = torch.cat([x for part in range(parts) for x, _ in data.test_batches(2, part, parts)])
        assert x[:, 0].tolist() == [0, 200, 400, 600, 800]
    assert re.fullmatch("evaluation uses 5 of 100 .* dataset.evaluated_samples=null uses all", [*notes][-1])
    assert text(root=str(tmp_path), length=10, evaluated_samples=5, test_samples=40).test_size == 40
    with refused("dataset.evaluated_samples", 0):
        text(root=str(tmp_path), evaluated_samples=0)


@pytest.mark.parametrize(("words", "different"), [(1000, 1), (10_000, 3)])
def test_sampling_changes_the_identity_only_of_long_texts(words, different, tmp_path):
    root = write(tmp_path / "a.txt", "word " * words)
    typed = ("dataset=text", f"dataset.root={root}", "dataset.length=8", "model=gpt", "model.layers=1", "device=cpu")
    choices = ([], ["dataset.evaluated_samples=null"], ["dataset.evaluated_samples=300"])
    assert len({identity(configure(*typed, *more)) for more in choices}) == different


def test_shakespeare_is_evaluated_whole():
    data = shakespeare()
    assert (data.test_size, data.corrections) == ((len(data.test) - 1) // 128, ())
