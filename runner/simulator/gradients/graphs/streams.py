"""Captures CUDA graphs, and replays them side by side."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import torch

from distsgd.runner.machine.memory import without_collecting
from distsgd.runner.simulator.gradients.graphs.probe import CannotCaptureError

IS_OLD = torch.__version__ < "2.16"


class Stream:
    """A CUDA stream. Its graphs run one after the other, so they share the memory of their temporary tensors."""

    def __init__(self, device: torch.device) -> None:
        self.device, self.cuda = device, torch.cuda.Stream(device)
        self._pool = torch.cuda.graph_pool_handle()
        self._first: torch.cuda.CUDAGraph | None = None  # the pool ends with its last graph

    def capture(self, run: Callable[[], object], generators: Sequence[torch.Generator]) -> torch.cuda.CUDAGraph:
        """Record what `run` does. It may draw from `generators`, and the first stands in for torch's global one."""
        graph, default = torch.cuda.CUDAGraph(), torch.cuda.default_generators[self.device.index]
        state = default.graphsafe_get_state()
        default.graphsafe_set_state(generators[0])
        if IS_OLD:  # later versions find a capture's generators themselves
            for each in generators[1:]:
                graph.register_generator_state(each)
        else:  # a model that keeps a result, as weight_norm does, keeps nodes of autograd from another stream
            torch.autograd.graph.set_override_stale_capture_stream(True)
        try:
            with torch.cuda.stream(self.cuda), without_collecting():  # freeing another graph would spoil this one
                graph.capture_begin(pool=self._pool, capture_error_mode="thread_local")  # loaders may pin memory
                try:
                    run()
                finally:
                    graph.capture_end()
        except RuntimeError as error:
            if "captur" not in str(error).lower():
                raise
            raise CannotCaptureError(str(error).partition("\n")[0]) from error
        finally:
            default.graphsafe_set_state(state)
        self._first = self._first or graph
        return graph


@contextmanager
def side_by_side(streams: Sequence[Stream]) -> Iterator[None]:
    """Let the work of these streams in this context begin after the current stream's, and end before its next."""
    main: Any = torch.cuda.current_stream()
    ready = main.record_event()
    for each in streams:
        each.cuda.wait_event(ready)
    try:
        yield
    finally:
        torch.cuda.set_stream(main)
        for each in streams:
            main.wait_stream(each.cuda)
