"""The table of `experiments status`."""

from distsgd.runner.report.formats import Table, terminal


def screen(table: Table, width: int | None = None, *, colour: bool = False) -> str:
    """Write the table for a terminal, with exactly one line per row."""
    return terminal(table, width, colour=colour, wrap=False)
