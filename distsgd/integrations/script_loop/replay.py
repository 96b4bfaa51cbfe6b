"""Lets a returning machine's script go through each batch that it has missed, without training on it.

That takes longer than one batch for each epoch. But all its counters come out right, and so do rates written by hand.
"""

from collections.abc import Callable


class Replay:
    """The script's place while it is behind, in batches. `resumed_at` tells where it has begun."""

    def __init__(self, resumed_at: Callable[[], int]) -> None:
        self.resumed_at = resumed_at
        self.place: int | None = None

    def begin(self, place: int, is_start: bool) -> int:
        """Note a jump of the training from this place, and return the script's."""
        if self.place is None:
            self.place = self.resumed_at() if is_start else place
        return self.place

    def missed(self, first: int, end: int) -> range:
        """Return the places after each batch that is left of this part. A script may break off its epochs."""
        return range(0) if self.place is None else range(max(first, self.place) + 1, end + 1)
