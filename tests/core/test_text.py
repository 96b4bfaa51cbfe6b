"""Text files are read in the common encodings. A guessed encoding is reported, and a doubtful one is refused."""

import codecs
from pathlib import Path

import pytest
from refusals import refused

from distsgd.core.text import decoded, read_text

WORDS = 'title: "Größe – l’été, señor, São, Ångström: 50 %"\nnodes: 4\n'


@pytest.fixture
def saved(tmp_path: Path):
    """Writes bytes, and reads them as text."""

    def saved(data: bytes) -> str:
        (tmp_path / "mine.yaml").write_bytes(data)
        return read_text(tmp_path / "mine.yaml")

    return saved


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be", "cp1252"]
)
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_a_file_says_what_it_is(encoding, line_end, saved):
    assert saved(WORDS.replace("\n", line_end).encode(encoding)) == WORDS


def test_marks_inside_are_no_text(saved):
    """Concatenated files have byte-order marks in the middle."""
    marked = codecs.BOM_UTF8 + WORDS.encode()
    assert saved(marked + marked) == WORDS + WORDS


def test_an_empty_file_is_an_empty_text(saved):
    assert saved(b"") == saved(codecs.BOM_UTF8) == saved(codecs.BOM_UTF16_LE) == ""


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        *(("размер: 8 узлов", "cp1251"), ("Příklad: Dvořák", "cp1250"), ("Łódź: mały", "cp1250")),
        *(("Işık: değer", "cp1254"), ("节点: 四", "gbk"), ("ノード: 四", "cp932"), ("노드: 넷", "cp949")),
        *(("Größe: klein", "cp850"), ("Größe: klein", "mac_roman"), ("μέγεθος: 4", "cp1253")),
        *(("Tomáš", "cp1250"), ("čeká", "cp1250"), ("věří", "cp1250")),
    ],
)
def test_another_code_page_is_refused_with_its_line(text, encoding, saved, tmp_path):
    with refused(f"{tmp_path}/mine.yaml:2", mentions="UTF-8"):
        saved(f"nodes: 4\n{text}\n".encode(encoding))


def test_a_byte_of_another_encoding_in_a_file_of_utf8_is_refused(saved, tmp_path):
    with refused(f"{tmp_path}/mine.yaml:1", mentions="UTF-8"):
        saved("title: Größe\n".encode() + "note: für\n".encode("cp1252"))


@pytest.mark.parametrize("data", [bytes(64), b"nodes: 4\n" + bytes(3)])
def test_null_bytes_are_no_text(data, saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions="null bytes"):
        saved(data)


def test_a_guess_is_reported_once(saved, capsys):
    saved(WORDS.encode("utf-16"))
    assert not capsys.readouterr().err
    for _ in range(2):
        saved("część".encode("cp1250"))  # the same bytes as "czêœæ" in Windows-1252
    [line] = capsys.readouterr().err.splitlines()
    assert "mine.yaml" in line
    assert "Windows-1252" in line


def test_a_corpus_gets_one_note_about_guesses(monkeypatch, capsys):
    monkeypatch.setattr("distsgd.core.text._warned", set())
    decoded("Größ".encode()[:-1], Path("cut.txt"), nearly=True)
    for name in ("a.txt", "b.txt"):
        decoded(WORDS.encode("cp1252"), Path(name), nearly=True)
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith("a.txt")
