"""Imports torch and the frameworks once, and forks a script for each `fork_client.py`.

    fork_server.py LISTENER CLIENT {alone,joined} MODULE...

LISTENER is the number of an open socket, and CLIENT the path that scripts see as their interpreter. For `joined`, the
imports pass through distsgd's hooks. They begin with the first request, and the server ends when its input is closed.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys
import types
from pathlib import Path

import psutil

STARTUP = Path(__file__).parents[2] / "distsgd/cli/startup/sitecustomize.py"
LOOK_S = 0.02


def serve(number, executable, kind, *modules):
    """Return only in a forked process, when its script has ended."""
    listener = socket.socket(fileno=int(number))
    wait_for_request(listener)
    startup = runpy.run_path(str(STARTUP)) if kind == "joined" else None
    if startup:
        sys.meta_path.insert(0, startup["Finder"]())
    for name in ("torch", "torch._dynamo", "torch.distributed.run", *modules):
        importlib.import_module(name)
    gc.freeze()
    client = forked_for_next_request(listener)
    message, streams, *_ = socket.recv_fds(client, 1 << 20, 3)
    request = json.loads(message)
    if script := os.fork():
        for each in streams:
            os.close(each)
        watch(script, client, request["client"])
    os.setsid()
    client.sendall(b"%d\n" % os.getpid())
    client.close()
    take_over(streams, request["folder"], request["variables"])
    sys.executable = executable
    run(request["words"], startup)


def wait_for_request(listener):
    if sys.stdin in select.select([listener, sys.stdin], [], [])[0]:
        os._exit(0)


def forked_for_next_request(listener):
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        wait_for_request(listener)
        client, _ = listener.accept()
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            listener.close()
            return client
        client.close()


def watch(script, client, client_pid):
    """Let the script freeze and die with its client, and tell that how it has ended."""
    was_frozen = False
    with contextlib.suppress(psutil.Error):
        stand_in = psutil.Process(client_pid)
        while not (ended := os.waitpid(script, os.WNOHANG))[0]:
            if select.select([client], [], [], LOOK_S)[0]:
                raise psutil.NoSuchProcess(client_pid)
            if (is_frozen := stand_in.status() == psutil.STATUS_STOPPED) != was_frozen:
                signal_family(script, signal.SIGSTOP if is_frozen else signal.SIGCONT)
                was_frozen = is_frozen
        with contextlib.suppress(OSError):
            client.sendall(b"%d\n" % os.waitstatus_to_exitcode(ended[1]))
    signal_family(script, signal.SIGKILL)
    os._exit(0)


def signal_family(script, number):
    """Torchrun's processes have groups of their own, and a loader's workers may outlive the script."""
    children = []
    with contextlib.suppress(psutil.Error):
        children = psutil.Process(script).children(recursive=True)
    with contextlib.suppress(OSError):
        os.killpg(script, number)
    for each in children:
        with contextlib.suppress(psutil.Error):
            each.send_signal(number)


def take_over(streams, folder, variables):
    """Become like a new interpreter of the client. The frameworks' imports have set some variables of their own."""
    import numpy as np
    import torch

    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(folder)
    imported = {name: value for name, value in os.environ.items() if name not in AT_START}
    os.environ.clear()
    os.environ.update(variables | imported)
    sys.path[:1] = ["", *filter(None, variables.get("PYTHONPATH", "").split(os.pathsep))]
    torch.seed()
    np.random.set_bit_generator(np.random.MT19937())


def run(words, startup):
    words = words[words[0] == "-u" :]
    if startup:
        sys.excepthook = functools.partial(startup["end_with"], sys.excepthook)
        atexit.register(startup["note_missing_module"])
        sys.argv = words
        startup["watch_files"]()
    if words[0] == "-m":
        sys.argv = words[1:]
        sys.modules.pop(words[1], None)
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
        return
    file = Path(words[0]).absolute()
    sys.argv = words
    sys.path[0] = str(file.parent)
    sys.modules["__main__"] = main = types.ModuleType("__main__")
    main.__file__ = str(file)
    if startup:
        exec(compile("seed()", file, "exec"), {"seed": seed_as_the_imports_would})
    exec(compile(file.read_bytes(), file, "exec"), vars(main))


def seed_as_the_imports_would():
    from distsgd.integrations import first_seed

    first_seed.remember()
    first_seed.give_to_plain_script()
    if {"transformers.trainer", "lightning"} & sys.modules.keys():
        first_seed.give_unless_seeded()


AT_START = {*os.environ}
KEPT_ALIVE = sys.modules["__main__"]
__name__ = "runpy"  # so distsgd does not take these frames for the script's
serve(*sys.argv[1:])
