"""Every kind of run notifies the progress display while it evaluates."""

from pathlib import Path

import pytest
from commandline import rows, the_run, type_in

WATCHING = """
from pathlib import Path
import json, torch

class Net(torch.nn.Linear):
    def __init__(self, num_classes):
        super().__init__(64, num_classes)
        self.register_forward_hook(lambda *_: None)  # or the simulator would stack it, and not call it

    def forward(self, x):
        for path in Path().glob("results/runs/*/*/.evaluating"):
            Path(f"seen {json.loads(path.read_text())['step']} {self.training}").touch()
        return super().forward(x.flatten(1))
"""


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("kind", ["launcher=simulated", "launcher=local", "algorithm=downpour"])
def test_evaluations_are_announced_while_they_last(tmp_path: Path, kind: str) -> None:
    (tmp_path / "watching.py").write_text(WATCHING)
    done = type_in("model._target_=watching.Net", "nodes=1", "epochs=2", "device=cpu", kind, cwd=tmp_path)
    assert done.status == 0, done
    steps = [row["step"] for row in rows(the_run(tmp_path) / "evaluations.jsonl")]
    assert len(steps) == 3
    assert {path.name for path in tmp_path.glob("seen *")} == {f"seen {step} False" for step in steps}
