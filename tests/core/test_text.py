"""Text files are read in the common encodings. A guessed encoding is reported."""

import codecs
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "cp1252"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_a_file_says_what_it_is(encoding, line_end, saved):
    assert saved(WORDS.replace("\n", line_end).encode(encoding)) == WORDS


SENTENCES = {
    "cp1252": "El año pasado comió más jamón que él, y después salió.\n",
    "cp1251": "Все счастливые семьи похожи друг на друга.\n",
    "gbk": "学而时习之，不亦说乎？我们今天去北京看朋友。\n",
    "cp932": "吾輩は猫である。名前はまだ無い。\n",
}


@pytest.mark.parametrize("encoding", SENTENCES)
def test_the_code_pages_of_other_languages(encoding, saved):
    assert saved(SENTENCES[encoding].encode(encoding) * 20) == SENTENCES[encoding] * 20


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("sentence", SENTENCES.values(), ids=[*SENTENCES])
def test_a_cut_letter_is_named(sentence, encoding, saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions=["cut", "line 21"]):
        saved(f"{sentence * 20}ñ".encode(encoding)[:-1])


def test_damage_deep_in_a_corpus_is_named(saved, tmp_path):
    half = SENTENCES["cp1252"].encode() * 5000
    with refused(tmp_path / "mine.yaml", mentions=["line 5001", f"byte {len(half)}"]):
        saved(half + b"\xc3" + half)


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_a_text_may_begin_with_much_plain_english(encoding, saved):
    text = "All is well.\n" * 20_000 + SENTENCES["cp1252"] * 3
    assert saved(text.encode(encoding)) == text


def test_marks_inside_are_no_text(saved):
    """Concatenated files have byte-order marks in the middle."""
    marked = codecs.BOM_UTF8 + WORDS.encode()
    assert saved(marked + marked) == WORDS + WORDS


def test_an_empty_file_is_an_empty_text(saved):
    assert saved(b"") == saved(codecs.BOM_UTF8) == saved(codecs.BOM_UTF16_LE) == ""


@given(
    st.text(st.sampled_from("ÃÂé±×€–“中😀я \x1b\xa0\n#a")), st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-32"])
)
def test_unicode_is_never_taken_for_a_code_page(text, encoding):
    assert decoded(text.encode(encoding), Path("mine.txt")) == text


@pytest.mark.parametrize("data", [bytes(64), b"nodes: 4\n" + bytes(3), "nodes: 4".encode("utf-16-le")])
def test_null_bytes_are_refused(data, saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions="null bytes"):
        saved(data)


def test_a_guess_is_reported_once(saved, capsys):
    saved(WORDS.encode("utf-16"))
    assert not capsys.readouterr().err
    for _ in range(2):
        saved(WORDS.encode("cp1252"))
    [line] = capsys.readouterr().err.splitlines()
    assert "mine.yaml" in line
    assert "windows-1252" in line


def test_a_corpus_gets_one_note_about_guesses(tmp_path, capsys):
    for name in ("a.txt", "b.txt"):
        decoded(WORDS.encode("cp1252"), tmp_path / name)
    [line] = capsys.readouterr().err.splitlines()
    assert "a.txt" in line
