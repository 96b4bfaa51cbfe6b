"""The event engine resumes on a GPU, although it loads its checkpoints on the host."""

from unittest import mock

import pytest
from runs import GPU, short

from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator.events.resuming import Checkpoints
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.by_time import Timer

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]


def whole_and_resumed(machine, config, root):
    folders, save, restore = [root / "whole", root / "killed"], Checkpoints._save, Checkpoints._restore
    restored = []

    def dying(self):
        save(self)
        if self.step == 5:
            raise KeyboardInterrupt

    for folder in folders:
        folder.mkdir()
    simulate(config, folders[0], GPU)
    is_due = mock.patch.object(Timer, "is_due", True)
    with is_due, mock.patch.object(Checkpoints, "_save", dying), pytest.raises(KeyboardInterrupt):
        simulate(config, folders[1], GPU)
    with mock.patch.object(Checkpoints, "_restore", lambda *given: restored.append(restore(*given))):
        simulate(config, folders[1], GPU)
    assert restored
    return [[file.read_text() for file in (run.rows_file(0), run.evaluations_file)] for run in map(RunFolder, folders)]


@pytest.mark.parametrize("method", ["adpsgd", "lsgd"])
def test_a_killed_run_ends_with_the_same_files(machines, tmp_path, method):
    config = short(f"algorithm={method} launcher=simulated cluster=laptop record_every=1")
    [(whole, resumed)] = machines.run(whole_and_resumed, ["cuda"], config, tmp_path)
    assert whole == resumed
