"""What a script gets in place of its loaders."""

from collections.abc import Callable, Iterator
from typing import Any


class ScriptLoader:
    """A stand-in for a loader. All but its `batches` is that loader's."""

    def __init__(self, loader: Any, batches: Callable[[], Iterator[Any]]) -> None:
        self.stand_for(loader, batches)

    def stand_for(self, loader: Any, batches: Callable[[], Iterator[Any]]) -> None:
        self._loader = loader
        self._batches = batches
        self.measure: Callable[[], int] = lambda: len(loader)
        self.was_measured = False  # the script has asked for its length

    def __len__(self) -> int:
        self.was_measured = True
        return self.measure()

    def __iter__(self) -> Iterator[Any]:
        return self._batches()

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_loader"), name)

    def set_epoch(self, epoch: int) -> None:
        """A training loader has no such method, because its shares decide on the order."""
        if hasattr(self._loader, "set_epoch"):
            self._loader.set_epoch(epoch)
