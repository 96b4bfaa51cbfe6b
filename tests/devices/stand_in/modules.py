"""The parts of torch's Python that would ask a GPU's driver."""

import ctypes
import time
import warnings
from types import SimpleNamespace

from stand_in import graphs
from stand_in.native import counts, library, set_counter

KEPT = []  # torch takes kernels back when their `Library` is collected


def add_python_kernels(torch, key):
    def by_formula(q, k, v, mask=None, dropout=0.0, is_causal=False, **options):
        if mask is not None and mask.dtype == torch.bool:
            mask = torch.zeros_like(mask, dtype=q.dtype).masked_fill(~mask, -torch.inf)
        return torch._scaled_dot_product_attention_math(q, k, v, mask, dropout, is_causal, **options)[0]

    def dropout(x, p, train):  # the host's kernel would draw from the host's generator
        mask = torch.empty_like(x, dtype=torch.bool).bernoulli_(1 - p)
        return x * mask * (1 / (1 - p)), mask

    KEPT.append(kernels := torch.library.Library("aten", "IMPL"))
    with warnings.catch_warnings(action="ignore"):
        for name, kernel in {
            "native_dropout": dropout,
            "set_": lambda x: x.set_(x.new_empty(0)),
            "set_.source_Storage": lambda x, storage: x.set_(storage, 0, [storage.nbytes() // x.itemsize], [1]),
            "set_.source_Tensor": lambda x, y: x.set_(y.untyped_storage(), y.storage_offset(), y.shape, y.stride()),
        }.items():
            kernels.impl(name, kernel, key)
    for each in (key, f"Autograd{key}"):
        kernels.impl("scaled_dot_product_attention", by_formula, each)


def replace_device_module(torch, kind, count):
    """Replace the functions of torch.cuda or torch.mps that would ask the driver."""
    cuda, C = torch.cuda, torch._C

    class Event:
        def __init__(self, enable_timing=False, *_, **__):
            self.has_timing, self.at_s = enable_timing, None

        def record(self, stream=None):
            self.at_s = time.perf_counter()

        def elapsed_time(self, end):
            assert self.has_timing
            assert end.has_timing
            return 1000 * (end.at_s - self.at_s)

        query, wait, synchronize = lambda _: True, lambda *_: None, lambda _: synchronize()

    class Stream(torch.Stream):
        def __new__(cls, device=None, *_, **__):
            return super().__new__(cls, torch.device(kind, device) if isinstance(device, int) else device or kind)

        def record_event(self, event=None):
            (event := event or Event()).record()
            return event

        wait_event = wait_stream = lambda *_: None
        cuda_stream = 0

    def synchronize(*_):
        Stream().synchronize()

    def set_device(index):
        if index >= count:
            raise RuntimeError("CUDA error: invalid device ordinal")
        return library().exchange_device(index)

    def reset_peak(*_):
        set_counter("peak", counts()["live"])

    def resize(storage, nbytes):
        if storage.device.type != kind or not storage.resizable():
            return C.StorageBase.resize_(storage, nbytes)
        library().resize(ctypes.c_void_p(storage._cdata), ctypes.c_size_t(nbytes))
        return storage

    def new_storage(cls, *arguments, **options):
        if torch.device(options.get("device") or "cpu").type != kind:
            return C.StorageBase.__new__(cls, *arguments, **options)
        return torch.empty(*arguments or [0], dtype=torch.uint8, device=options["device"]).untyped_storage()

    torch.UntypedStorage.resize_, torch.UntypedStorage.__new__ = resize, new_storage
    if kind == "mps":
        generator = torch.Generator("mps")
        vars(C).update(_has_mps=True, _mps_is_available=lambda: True, _mps_get_default_generator=lambda: generator)
        vars(C).update(_mps_deviceSynchronize=synchronize, _mps_is_in_bad_fork=lambda: False)
        torch.backends.mps.is_available.cache_clear()
        return
    about = SimpleNamespace(
        name="stand-in", uuid="0", major=8, minor=0, total_memory=counts()["capacity"], multi_processor_count=1
    )
    vars(C).update(
        _cuda_getDevice=lambda: set_device(-1), _cuda_setDevice=set_device, _cuda_getDeviceCount=lambda: count
    )
    vars(C).update(_cuda_synchronize=synchronize, _cuda_emptyCache=lambda: None, _cuda_resetPeakMemoryStats=reset_peak)
    vars(C).update(_cuda_isInBadFork=lambda: False, _cuda_clearCublasWorkspaces=lambda: None)
    vars(cuda).update(_initialized=True, _exchange_device=set_device, _maybe_exchange_device=set_device)
    vars(cuda).update(device_count=lambda: count, _get_device_properties=lambda _: about, Event=Event, Stream=Stream)
    vars(cuda).update(current_stream=Stream, default_stream=Stream, set_stream=lambda _: None)
    cuda.graphs._cuda_isCurrentStreamCapturing = graphs.is_capturing
    vars(cuda).update(CUDAGraph=graphs.CUDAGraph, graph_pool_handle=object)
    cuda.memory_allocated = cuda.memory_reserved = lambda *_: counts()["live"]
    cuda.max_memory_allocated = cuda.max_memory_reserved = lambda *_: counts()["peak"]
    cuda.mem_get_info = lambda *_: (counts()["capacity"] - counts()["live"], counts()["capacity"])
    cuda.default_generators = tuple(torch.Generator(f"cuda:{index}") for index in range(count))
    torch.backends.cudnn.enabled = False
