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
RARE_ACCENT = "All is well that ends well. " * 300 + "That’s all.\n"


@pytest.mark.parametrize("encoding", ["cp1251", "gbk", "cp932"])
@pytest.mark.parametrize("lines", [1, 2000])
def test_other_code_pages_are_refused(encoding, lines, saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions=["line 1,", "encoding"]):
        saved(SENTENCES[encoding].encode(encoding) * lines)


@pytest.mark.parametrize("mark", [b"", codecs.BOM_UTF8])
@pytest.mark.parametrize("sentence", [*SENTENCES.values(), RARE_ACCENT], ids=[*SENTENCES, "English"])
@pytest.mark.parametrize(("before", "after"), [(20, 0), (20, 20), (0, 20)])
def test_the_place_of_a_cut_letter_is_named(sentence, mark, before, after, saved, tmp_path):
    head = mark + sentence.encode() * before
    with refused(tmp_path / "mine.yaml", mentions=["cut", f"line {before + 1}, byte {len(head)}"]):
        saved(head + "ñ".encode()[:1] + b"\n" * bool(after) + sentence.encode() * after)


@pytest.mark.parametrize(
    "rare",
    [*(f"{each}\n".encode() + b"\xe2" for each in ("😀", "°", "→", "한국")), SENTENCES["cp1251"].encode("cp1251")],
)
def test_little_of_another_encoding_amid_english_is_refused(rare, saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions=["cut", "encoding"]):
        saved(b"All is well that ends well.\n" * 300 + rare)


@pytest.mark.parametrize(
    "text",
    ["é", "Zürich,Genève\n", "a;b\nSão Paulo;25°C\n", "“Groß“ – 5 €\n", "«\xa0Il a été créé\xa0»\n", RARE_ACCENT],
)
def test_short_lists_from_excel_and_notes_from_notepad(text, saved):
    assert saved(text.encode("cp1252")) == text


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


def test_a_byte_that_no_encoding_has_is_named(saved, tmp_path):
    with refused(tmp_path / "mine.yaml", mentions="line 1, byte 1"):
        saved(b"a\x81")


def test_a_guess_is_reported_once(saved, capsys):
    saved(WORDS.encode("utf-16"))
    assert not capsys.readouterr().err
    for _ in range(2):
        saved("część".encode("cp1250"))  # the same bytes as "czêœæ" in Windows-1252
    [line] = capsys.readouterr().err.splitlines()
    assert "mine.yaml" in line
    assert "Windows-1252" in line


def test_a_corpus_gets_one_note_about_guesses(tmp_path, capsys):
    for name in ("a.txt", "b.txt"):
        decoded(WORDS.encode("cp1252"), tmp_path / name)
    [line] = capsys.readouterr().err.splitlines()
    assert "a.txt" in line
