"""All formats of a table show the same values, and the terminal format fits its width."""

import csv
import io
import json
import math
import re

import numpy as np
import pytest
from fake_runs import finished
from rich.cells import cell_len

from distsgd.runner.report import frames, tables
from distsgd.runner.report.formats import FORMATS, Cell, Column, Table, csv_text, json_text, latex, markdown, terminal
from distsgd.runner.runs.metrics import bytes_written, written


@pytest.fixture
def small() -> Table:
    runs = [
        finished(algorithm=algorithm, variant=variant, seed=seed, top1_mean_model=top1, epoch_time_s=time_s)
        for algorithm, variant, seed, top1, time_s in (
            ("sgp", "overlap=1", 0, 0.97, 1.25),
            ("sgp", "overlap=1", 1, 0.98, 1.5),
            ("allreduce", "", 0, 0.96, 12.5),
        )
    ]
    return tables.comparison(frames.summaries(runs), values=["top1_mean_model", "epoch_time_s", "bytes_sent"])


TITLE = (
    "digits, mlp, topology one_peer_exponential, 4 nodes, 1 process per node, batch 32 per process, global batch 128, "
    "10 epochs, batch norm statistics: own, local launcher, wall clock"
)


def test_markdown(small: Table) -> None:
    assert (
        markdown(small)
        == TITLE
        + """

| method          | workers |   n | top-1, mean model (%) | epoch time (s) | sent per worker |
|-----------------|--------:|----:|----------------------:|---------------:|----------------:|
| allreduce       |       4 |   1 |                 96.00 |           12.5 |           15 MB |
| sgp (overlap=1) |       4 |   2 |          97.50 ± 0.71 |    1.38 ± 0.18 |           15 MB |

± is the sample standard deviation over n runs. Sent is the payload of the whole run.
"""
    )


def test_latex(small: Table) -> None:
    assert (
        latex(small)
        == r"""\begin{table}
  \centering
  \caption{"""
        + TITLE.replace("_", r"\_")
        + r"""}
  \begin{tabular}{lrrrrr}
    \toprule
    method & workers & n & top-1, mean model (\%) & epoch time (s) & sent per worker \\
    \midrule
    allreduce & 4 & 1 & 96.00 & 12.5 & 15 MB \\
    sgp (overlap=1) & 4 & 2 & \textbf{97.50 $\pm$ 0.71} & \textbf{1.38 $\pm$ 0.18} & 15 MB \\
    \bottomrule
  \end{tabular}
  \par\footnotesize $\pm$ is the sample standard deviation over n runs. Sent is the payload of the whole run. """
        + r"""Bold marks the best mean in each column.
\end{table}
"""
    )


def test_csv(small: Table) -> None:
    top1_std, time_std = np.std([0.97, 0.98], ddof=1), np.std([1.25, 1.5], ddof=1)
    basic = "one_peer_exponential,digits,mlp,,,,4,1,32,10,,wall,,,"
    assert csv_text(small).splitlines() == [
        "method,workers,runs,top1_mean_model_mean,top1_mean_model_std,top1_mean_model_n,"
        "epoch_time_s_mean,epoch_time_s_std,epoch_time_s_n,bytes_sent_mean,bytes_sent_std,bytes_sent_n,topology,dataset,"
        "model,sampling,optimizer,schedule,nodes,gpus_per_node,batch_size,epochs,lr,clock,settings,provenance,reason",
        f"allreduce,4,1,0.96,,1,12.5,,1,15000000.0,,1,{basic}",
        f"sgp (overlap=1),4,2,0.975,{top1_std},2,1.375,{time_std},2,15000000.0,0.0,2,{basic}",
    ]


def test_terminal(small: Table) -> None:
    lines = terminal(small).splitlines()
    assert lines[0] == TITLE
    rows = [line.split() for line in lines if line.startswith(("allreduce", "sgp"))]
    assert rows[0] == ["allreduce", "4", "1", "96.00", "12.5", "15", "MB"]
    assert rows[1] == ["sgp", "(overlap=1)", "4", "2", *["97.50", "±", "0.71", "1.38", "±", "0.18", "15", "MB"]]


def test_the_usual_table_fits_an_ordinary_terminal() -> None:
    runs = [finished(algorithm=name, seed=seed) for name in ("allreduce", "dpsgd", "sgp") for seed in (0, 1)]
    table = tables.comparison(frames.summaries(runs))
    lines = re.sub(r"\x1b\[\d*m", "", terminal(table, width=80)).splitlines()
    rows = [line for line in lines if line.startswith(("allreduce", "dpsgd", "sgp"))]
    assert [row.split()[3:6] for row in rows] == [["95.50", "±", "0.71"]] * 3
    assert all(len(row) <= 80 and row.rstrip().endswith("15 MB") for row in rows)


def test_every_format_holds_the_same_numbers(small: Table) -> None:
    from_json = json.loads(json_text(small))
    from_csv = list(csv.DictReader(io.StringIO(csv_text(small))))
    for row, record in zip(from_json["rows"], from_csv, strict=True):
        assert row["epoch_time_s"]["mean"] == float(record["epoch_time_s_mean"])
        assert row["epoch_time_s"]["n"] == int(record["epoch_time_s_n"])
        text = written(row["epoch_time_s"]["mean"], row["epoch_time_s"]["std"], "seconds")
        assert text in markdown(small)
        assert text in terminal(small)
        assert text.replace("±", r"$\pm$") in latex(small)
    assert from_json["title"] == TITLE


def test_awkward_text_is_escaped() -> None:
    table = Table("50% & more", [Column("a_b", "a_b|c")], [[Cell(r"x_1 {y}^2 \z #$~ ±")]])
    assert r"50\% \& more" in latex(table)
    assert r"x\_1 \{y\}\textasciicircum{}2 \textbackslash{}z \#\$\textasciitilde{} $\pm$" in latex(table)
    assert r"a_b\|c" in markdown(table)
    assert "[bold]" in terminal(Table("", [Column("a", "a")], [[Cell("[bold]x")]]))


def test_nan_is_null_in_json_and_diverged_in_markdown() -> None:
    frame = frames.summaries([finished(loss_mean_model=math.nan, top1_mean_model=None), finished(seed=1)])
    table = tables.comparison(frame, values=["loss_mean_model", "top1_mean_model"])
    assert json.loads(json_text(table))["rows"][0]["loss_mean_model"] == {"mean": None, "std": None, "n": 2}
    assert "diverged" in markdown(table)
    assert table.rows[0][-1] == Cell(0.96, None, 1)  # a missing value is left out, and n says so


def test_numbers_as_people_read_them() -> None:
    assert [bytes_written(x) for x in (0, 999, 4096, 15e6, 3.28e9, 2e15)] == [
        "0 B",
        "999 B",
        "4.1 kB",
        "15 MB",
        "3.28 GB",
        "2 PB",
    ]
    assert written(0.0123, 0.0004, "seconds") == "0.0123 ± 0.0004"
    assert written(0.0123, None, "milliseconds") == "12.3"
    assert written(1e-6, None, "number") == "1.00e-06"
    assert written(math.inf, None, "number") == "inf"
    assert written(None, None, "accuracy") == "–"
    assert set(FORMATS) == {"terminal", "markdown", "latex", "csv", "json"}


@pytest.mark.parametrize("width", [50, 70, 90])
def test_a_narrow_terminal_never_breaks_a_number(small: Table, width: int) -> None:
    grid = terminal(small, width, colour=False).split("\n\n")[1]
    assert max(map(len, grid.splitlines())) <= width
    assert "97.50 ± 0.71" in grid


def lines_of_cell(text: str, *, wrap: bool) -> list[str]:
    """Return the lines of a row with this text and the number 1, on a terminal that is 30 characters wide."""
    table = Table("", [Column("reason", "reason", wraps=True), Column("n", "n", "count")], [[Cell(text), Cell(1)]])
    return terminal(table, 30, colour=False, wrap=wrap).split("\n")[2:-1]


@pytest.mark.parametrize("wrap", [True, False])
@pytest.mark.parametrize("text", ["日本語", "cafe\u0301", "ข้อมูล", "a\u200bb", "👩\u200d🔬x", "a\xa0b"])
def test_wide_and_combining_characters_stay_whole_and_aligned(text: str, wrap: bool) -> None:
    assert lines_of_cell(text, wrap=wrap) == [text + " " * (8 - cell_len(text)) + "1"]


def test_text_with_a_wide_character_uses_the_whole_column() -> None:
    text = "file 日 was not found in the data folder"
    assert lines_of_cell(text, wrap=True) == ["file 日 was not found in     1", "the data folder"]
    assert lines_of_cell(text, wrap=False) == ["file 日 was not found in t…  1"]


@pytest.mark.parametrize("wrap", [True, False])
@pytest.mark.parametrize("text", ["a\tb", "a \x07\x08b", "\x1b[31ma b\x1b[0m", "a b\r\n"])
def test_control_codes_do_not_reach_the_terminal(text: str, wrap: bool) -> None:
    assert lines_of_cell(text, wrap=wrap) == ["a b     1"]


def test_a_line_break_stays_only_if_rows_may_wrap() -> None:
    assert lines_of_cell("a\nb", wrap=True) == ["a       1", "b"]
    assert lines_of_cell("a\nb", wrap=False) == ["a b     1"]
