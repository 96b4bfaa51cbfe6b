"""Under `distsgd join`, each machine keeps the final model on its own disk, because the meeting place may be away."""

from collections.abc import Callable

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.elastic.packing import State
from distsgd.core.environment import env
from distsgd.core.joined import Joined, Outcome
from distsgd.core.meeting.folder import Folder
from distsgd.core.network.streams import reason
from distsgd.own_loop.elastic.trainings import Training

RETRY_S = 5.0


class KeptFinal:
    """One training's final model in the launcher's folder. All processes of a machine call each method together."""

    def __init__(self, joined: Joined, number: int, local: LocalGroup) -> None:
        self.training = Training(Folder(joined.final_models), number)
        self.joined = joined
        self.local = local
        self.problem = "another process could not write"

    @property
    def exists(self) -> bool:
        return self.local.of_first(self.training.has_finished())

    def write(self, final: State) -> None:
        """The first shard comes last, because it marks the model as complete."""
        shard = self.local.rank if self.local.is_sharded else 0
        is_whole = True
        for is_my_turn in (shard > 0, self.local.rank == 0):
            try:
                if is_whole and is_my_turn:
                    self.training.write_final(final, shard)
            except OSError as error:
                self.problem = reason(error)
                is_whole = False
            is_whole = self.local.all(is_whole)

    def insist(self, final: State, say: Callable[[str], None]) -> None:
        """Return only once the model is on this disk."""
        if not self.exists:
            say(f"COULD NOT SAVE the final model into {self.training} ({self.problem}), and waits until there is room")
            self._report(final["steps"])
        while not self.exists:
            env.sleep(RETRY_S)
            self.write(final)

    def _report(self, step: int) -> None:
        facts = {key: value for key, value in self.joined.reported.items() if key not in ("state", "step")}
        facts |= {"problem": f"it could not save the final model ({self.problem})", "is_stuck": True}
        if self.local.rank == 0:
            self.joined.report(Outcome.TRAINING, step, **facts)
