"""Imports the frameworks once, then runs each requested script in two forked processes, as torchrun would.

It reads one JSON list [folder, script, arguments...] per line, and answers with the two exit statuses.
Each rank writes its output to rankN.log, and a checksum of its weights before every step to rankN.weights.
rankN.read lists the files that `torch.load` has read completely, and the ranks' own files even if it has mapped them.
"""

import atexit
import gc
import json
import os
import runpy
import signal
import socket
import sys
import zlib
from pathlib import Path

gc.disable()
os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", CUDA_VISIBLE_DEVICES="", OMP_NUM_THREADS="1")

import lightning  # noqa: E402, F401
import torch  # noqa: E402
from torch.optim.optimizer import register_optimizer_step_pre_hook  # noqa: E402
from transformers import LlamaForCausalLM, Trainer  # noqa: E402, F401

gc.freeze()
gc.enable()
atexit.register(lambda: "RANK" in os.environ or gc.unfreeze())  # otherwise Triton reports leaks when the server ends
INNER = []  # the optimizers inside a DistributedOptimizer


def record_weights(optimizer, *_):
    if optimizer in INNER:  # with a scheduler of its own, it calls the hooks again in the same step
        return
    INNER.extend(each for each in getattr(optimizer, "optimizers", ()) if each not in INNER)
    if not getattr(optimizer, "found_inf", False):  # after an overflow, GradScaler does not call a plain optimizer
        weights = torch.cat([each.detach().flatten() for group in optimizer.param_groups for each in group["params"]])
        with Path(f"rank{os.environ['RANK']}.weights").open("a") as file:
            print(zlib.crc32(weights.view(torch.uint8).numpy()), file=file)


def load_and_record(file, *args, real_load=torch.load, **options):
    if not options.get("mmap") or Path(file).name.startswith("distsgd_rank"):
        with Path(f"rank{os.environ['RANK']}.read").open("a") as names:
            print(Path(getattr(file, "name", None) or getattr(file, "path", str(file))).name, file=names)
    return real_load(file, *args, **options)


def start(rank, port, folder, *argv):
    if pid := os.fork():
        return pid
    signal.alarm(300)  # ends a script that hangs
    os.chdir(folder)
    with Path(f"rank{rank}.log").open("w") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), GROUP_RANK="0", WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), TORCHELASTIC_RUN_ID="none")
    Path(f"rank{rank}.weights").write_text("")
    Path(f"rank{rank}.read").write_text("")
    register_optimizer_step_pre_hook(record_weights)
    torch.load = load_and_record
    sys.argv = [*argv]
    _variables = runpy.run_path(argv[0], run_name="__main__")
    sys.kept_until_exit = _variables  # like the variables of a real script
    sys.exit()


for line in sys.stdin:
    with socket.socket() as holder:  # rank 0 can still listen on this port, but no other test gets it
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        pids = [start(rank, holder.getsockname()[1], *json.loads(line)) for rank in range(2)]
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in pids]), flush=True)
