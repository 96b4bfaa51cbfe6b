"""NCCL groups that gloo carries, and that refuse what NCCL would refuse."""


def _is_mean(options):
    return hasattr(options, "reduceOp") and options.reduceOp.op.name == "AVG"


def pretend(torch):
    """Every group is a gloo group, but it takes only the tensors that the backend it was asked for would take."""
    c10d, Group = torch.distributed.distributed_c10d, torch.distributed.ProcessGroup
    make, types, asked, gpus = c10d._new_process_group_helper, Group._device_types, {}, {}

    def new_group(size, rank, ranks, backend, *arguments, **options):
        config = c10d.BackendConfig(backend)
        group, store = make(
            size, rank, ranks, "gloo", *arguments, **options | {"device_id": None, "backend_options": None}
        )
        if isinstance(group, Group):
            asked[group], c10d._world.pg_map[group] = config.get_device_backend_map(), (backend, store)
            c10d._world.pg_backend_config[group], gpus[group] = str(config), options.get("device_id")
        return group, store

    def checked(name, method):
        def call(group, *arguments, **options):
            for x in torch.utils._pytree.tree_leaves(arguments) if group in asked else ():
                if not isinstance(x, torch.Tensor):
                    continue
                if (backend := asked[group].get(x.device.type)) is None:
                    raise RuntimeError(f"No backend type associated with device type {x.device.type}")
                if x.is_cuda and backend == "gloo" and name in ("send", "recv", "recv_anysource"):
                    raise RuntimeError("gloo cannot send a GPU's memory: Bad address")
                if "nccl" in backend:
                    gpus[group] = gpus[group] or x.device
                    is_dense = torch.ops.aten.is_non_overlapping_and_dense(x)
                    if x.device != gpus[group] or x.dtype == torch.int16 or not is_dense or name == "recv_anysource":
                        what = f"{name} of {x.dtype} {x.stride()} on {x.device}"
                        raise RuntimeError(f"NCCL on {gpus[group]} refuses {what}")
                    if name in ("send", "recv"):  # NCCL has no tags, and matches messages by their order
                        arguments = *arguments[:2], (1 << 31) - 2
                    if name == "allreduce" and x.dtype == torch.int64 and _is_mean(arguments[-1]):
                        work = method(group, [x], c10d.AllreduceOptions())  # gloo cannot average whole numbers
                        work.wait()
                        x //= group.size()
                        return work
            return method(group, *arguments, **options)

        return call

    c10d._new_process_group_helper = new_group
    Group._device_types = property(
        lambda group: [*map(torch.device, asked[group])] if group in asked else types.fget(group)
    )
    for name, method in [*vars(Group).items()]:
        if name.lstrip("_").startswith(("send", "recv", "all", "broadcast", "gather", "scatter", "reduce")):
            setattr(Group, name, checked(name, method))
