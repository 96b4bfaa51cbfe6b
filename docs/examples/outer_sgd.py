"""DiLoCo without momentum, as a method that works in place. With AdamW, it needs five times the model's size.

    run-experiment algorithm=outer_sgd:OuterSGD nodes=2 offload=true

`descend`, `average`, `update` and `kept` each give up a vector: real processes may overwrite it, so the method must not
read it again. It must give the same results without `reuses_memory`. `offload` keeps the `stored` vector on the host.
"""

from dataclasses import dataclass

from torch import Tensor

from distsgd import State, Stepwise


@dataclass
class Anchored(State):
    anchor: Tensor | None = None


@dataclass
class OuterSGD(Stepwise):
    H: int = 8
    steps_in_place = reuses_memory = True

    def begin(self, worker, x):
        return Anchored(x, anchor=worker.stored(x))

    async def step(self, worker, s):
        s.x = worker.descend(s.x, await worker.gradient(s.x))
        s.k += 1
        if s.k % self.H == 0:
            mean = await worker.average(s.x, worker.everyone, since=s.anchor)  # gives up s.x
            s.anchor = worker.update(lambda anchor, mean: anchor - 0.7 * (anchor - mean), s.anchor, mean)
            s.x = worker.kept(s.anchor, over=mean)
