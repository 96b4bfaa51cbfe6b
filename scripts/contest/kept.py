"""The finished runs, one per line of a file. Only missing runs are made, so a race can be continued."""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from contest.referee import Result, result_of
from contest.rules import Run


class NotRunError(LookupError):
    """A run is not kept, and may not be made."""


def refuse(run: Run, limit_s: float) -> Result:
    raise NotRunError(run)


@dataclass
class Kept:
    file: Path
    make: Callable[[Run, float], Result] = result_of

    def result(self, run: Run, limit_s: float = math.inf) -> Result:
        key = [run.entry.contestant, run.entry.settings, run.steps, run.seed, run.links and str(run.links)]
        for row in map(json.loads, self.file.read_text().splitlines() if self.file.exists() else ()):
            if row.pop("run") == key:
                return Result(**row | {"loss": row["loss"] or math.inf})
        made = self.make(run, limit_s)
        line = json.dumps({"run": key, **made._asdict(), "loss": made.loss if made.loss < math.inf else None})
        print(line, flush=True)
        self.file.parent.mkdir(parents=True, exist_ok=True)
        with self.file.open("a") as file:
            print(line, file=file)
        return made
