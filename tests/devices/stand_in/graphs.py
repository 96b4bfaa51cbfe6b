"""CUDA graphs, which device.cpp records and replays."""

import ctypes
import warnings
import weakref

from stand_in.native import library


def _call(name, returns, *arguments):
    return ctypes.CFUNCTYPE(returns, *[ctypes.c_void_p] * len(arguments))((name, library()))(*arguments)


def is_capturing():
    return _call("is_capturing", ctypes.c_bool)


class CUDAGraph:
    _handle = None

    def register_generator_state(self, generator):
        """A capture finds its generators by itself."""
        warnings.warn("CUDAGraph.register_generator_state() is deprecated", DeprecationWarning, stacklevel=2)

    def capture_begin(self, pool=None, capture_error_mode="global"):
        if self._handle or is_capturing():
            raise RuntimeError("This CUDAGraph instance already owns a captured graph, or another capture is underway")
        self._handle = _call("begin_capture", ctypes.c_void_p)
        weakref.finalize(self, _call, "drop_graph", None, self._handle).atexit = False

    def capture_end(self):
        if not (self._handle and is_capturing()):
            raise RuntimeError("Capture must end on the same stream it began on")
        if not _call("end_capture", ctypes.c_bool, self._handle):
            raise RuntimeError("CUDA error: operation failed due to a previous error during capture")

    def replay(self):
        if not self._handle:
            raise RuntimeError("Called CUDAGraph::replay without a preceding successful capture")
        if error := _call("replay", ctypes.c_char_p, self._handle):
            raise RuntimeError(error.decode())
