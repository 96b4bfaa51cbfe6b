"""The result of one check of `experiments doctor`."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True)
class Finding:
    level: Literal["ok", "absent", "warning", "failed"]  # absent: only some runs need it; failed: every run does
    what: str
    remedy: str = ""

    def lines(self) -> list[str]:
        return [f"{self.level:<8} {self.what}", *([f"{'':<8} -> {self.remedy}"] if self.remedy else [])]
