"""Warnings that point at the script's own line, however deep inside distsgd they arise."""

import sys
import warnings

PASSED_OVER = "distsgd.", "torch.", "contextlib"


def warn(text: str) -> None:
    frame = sys._getframe()
    level = 1
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith(PASSED_OVER):
        frame = frame.f_back
        level += 1
    warnings.warn(text, stacklevel=level)
