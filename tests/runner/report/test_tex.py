"""LaTeX tables have no empty columns, and nothing that pdflatex would stop at."""

import pytest

from distsgd.runner.claims.published import systems_of
from distsgd.runner.report.formats import Cell, Column, Table, latex


def table(*rows):
    return Table("title", [Column(key, key) for key in "abc"], [[*map(Cell, row)] for row in rows], ["A note."])


def body(text):
    return [line.strip().removesuffix(r" \\") for line in text.splitlines() if line.endswith(r"\\")]


def test_only_columns_without_any_value_are_left_out():
    text = latex(table(["x", None, 0], ["y", "", None]))
    assert body(text) == ["a & c", "x & 0", "y & --"]
    assert r"\begin{tabular}{ll}" in text
    assert body(latex(table())) == ["a & b & c"]


@pytest.mark.parametrize(
    ("text", "written"),
    [("[16]", "{}[16]"), ("*", "{}*"), ("a\n\nb", "a  b"), ("λ≥1", r"$\lambda$$\geq$1"), ("é图", "éU+56FE")],
)
def test_a_cell_cannot_break_the_table(text, written):
    assert body(latex(table([text, None, None]))) == ["a", written]


def test_a_long_table_continues_with_its_header_and_loses_no_row():
    text = latex(table(*([number, None, None] for number in range(100))))
    assert [row for row in body(text) if row != "a"] == [*map(str, range(100))]
    assert (body(text).count("a"), text.count(r"\end{table}"), text.count("A note.")) == (3, 3, 1)


def test_sentences_wrap_and_a_wide_table_needs_no_further_package():
    text = latex(systems_of("sgp"))
    assert "p{18em}" in text
    assert text.index(r"\providecommand{\resizebox}") < text.index(r"\resizebox{")
    assert text.count("{") == text.count("}")
