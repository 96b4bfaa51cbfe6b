"""Reports from the runs on disk: lists, tables, curves and figures. Nothing here imports torch.

Every table and figure gets its keys from `alike.kept_apart`, which adds settings until the runs of a mean differ only
in their seeds. A run without a result is a `StandIn` (`unfinished.py`), so it falls into the row of its other seeds.
`sheets.py` divides runs into lines and panels, and `figures.py` picks the module that draws them.
"""
