"""`experiments doctor`: checks what runs need on this machine, and says how to fix what is missing."""

import errno
import os
import platform
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from importlib import metadata
from pathlib import Path

from distsgd.core.real import interfaces
from distsgd.runner.commands import gpu_numbers, surroundings
from distsgd.runner.commands.findings import Finding
from distsgd.runner.errors import ConfigError, QueueError, require
from distsgd.runner.launchers.queue import output_of
from distsgd.runner.machine import locks, variables
from distsgd.runner.machine.slurm import why_no_slurm
from distsgd.runner.request.request import Request
from distsgd.runner.runs.folder import check_writable

TORCH = (2, 15)
GLOO_TIMEOUT_S, DNS_TIMEOUT_S = 30.0, 5.0
LITTLE_DISK, HARDLY_ANY_DISK, QUOTA_PROBE = 5e9, 2e8, 10_000_000  # bytes
NO_SLURM = "launcher=local and launcher=simulated work without SLURM"
OTHER_FOLDER = "choose another folder with results_dir=..."


def examine(results_dir: Path, gpu: bool = False) -> int:
    """Print the findings of all checks. Return 1 if a check failed, else 0."""
    checks: dict[str, Callable[[], Iterator[Finding]]] = {
        "Python": python,
        "variables": surroundings.left_over,
        "torch": torch,
        "CPU cores": surroundings.cores,
        "memory": surroundings.memory,
        "/dev/shm": surroundings.shared_memory,
        "open files": surroundings.open_files,
        "temporary files": surroundings.temporary_folder,
        "locale": surroundings.encoding,
        "network": surroundings.addresses,
        "host name": host_name,
        "gloo": gloo,
        "site": site,
        "emulated hosts": emulated_hosts,
        "SLURM": slurm,
        "datasets": data_sets,
        "results": lambda: results(results_dir),
    }
    if gpu:
        checks["methods on GPUs"] = gpu_numbers.numbers
    counts = Counter[str]()
    for finding in _run_checks(checks):
        counts[finding.level] += 1
        print("\n".join(finding.lines()), flush=True)
    print(f"\n{counts['failed']} failed, {counts['warning']} warning{'' if counts['warning'] == 1 else 's'}")
    return 1 if counts["failed"] else 0


def _run_checks(checks: dict[str, Callable[[], Iterator[Finding]]]) -> Iterator[Finding]:
    for name, check in checks.items():
        try:
            yield from check()
        except Exception as error:  # an unusual machine must not stop the other checks
            message = " ".join(str(error).split())
            yield Finding("warning", f"{name}: cannot be checked here ({type(error).__name__}: {message})")


def python() -> Iterator[Finding]:
    yield Finding("ok", f"Python {platform.python_version()}")


def torch() -> Iterator[Finding]:
    """Check torch, torchvision, the GPUs and NCCL."""
    install = "pip install -U torch torchvision"
    try:
        variables.check_torch()
        import torch
        import torchvision

        from distsgd.runner.machine import devices
    except ConfigError as error:
        yield Finding("failed", str(error))
        return
    except Exception as error:  # a broken installation can raise almost anything
        yield Finding("failed", f"torch, torchvision: {(str(error) or type(error).__name__).splitlines()[0]}", install)
        return
    versions, cuda = f"torch {torch.__version__}, torchvision {torchvision.__version__}", torch.version.cuda
    if tuple(map(int, torch.__version__.split("+")[0].split(".")[:2])) < TORCH:
        yield Finding("failed", f"{versions}: must be torch {TORCH[0]}.{TORCH[1]} or newer", install)
        return
    yield Finding("ok", versions)
    if gpus := Counter(map(torch.cuda.get_device_name, range(torch.cuda.device_count()))):
        unusable = dict(filter(None, map(devices.without_kernels, range(torch.cuda.device_count()))))
        yield from (Finding("failed", f"GPUs: {problem}", remedy) for problem, remedy in unusable.items())
        if not unusable:
            yield Finding("ok", f"GPUs: {', '.join(f'{count} x {name}' for name, count in gpus.items())}, CUDA {cuda}")
        if torch.distributed.is_nccl_available():
            yield Finding("ok", f"NCCL {'.'.join(map(str, torch.cuda.nccl.version()))}")
        else:
            yield Finding("warning", "NCCL: missing from this torch", "install torch's CUDA build, or use backend=gloo")
    elif shutil.which("nvidia-smi"):
        driver = f"check CUDA_VISIBLE_DEVICES, and that `nvidia-smi` shows CUDA {cuda} or newer"
        driver += f"; for a driver with CUDA 12, {devices.OLDER_BUILD}" * str(cuda).startswith("13")
        remedy = driver if cuda else "this torch is built for CPUs only; install a CUDA build"
        yield Finding("warning", "GPUs: nvidia-smi is installed, but torch finds no GPU", remedy)
    else:
        yield Finding("absent", "GPUs: none here, runs use the CPU")


def gloo() -> Iterator[Finding]:
    """Try an all-reduce on the loopback interface, and on the interface that other machines can reach."""
    try:
        import torch.distributed  # noqa: F401
    except Exception:  # the check of torch reports this
        return
    for name in dict.fromkeys([interfaces.LOOPBACK, interfaces.addresses().get(_address() or "", interfaces.LOOPBACK)]):
        local = name == interfaces.LOOPBACK
        what = f"gloo on {name}, between {'processes of this machine' if local else 'machines'}"
        if error := _all_reduce(name):
            remedy = "check whether a firewall or a container blocks connections from this machine to itself"
            yield Finding("failed" if local else "warning", f"{what}: {error}", remedy)
        else:
            yield Finding("ok", what)


def _all_reduce(interface: str) -> str | None:
    """Run an all-reduce between two processes. Return the error, if there is one."""
    family, kind, _, _, address = socket.getaddrinfo("localhost", 0, type=socket.SOCK_STREAM)[0]
    with socket.socket(family, kind) as probe:
        probe.bind(address)
        arguments = [str(probe.getsockname()[1]), interface, str(GLOO_TIMEOUT_S)]
    commands = [[sys.executable, "-m", "distsgd.runner.commands.two_ranks", rank, *arguments] for rank in "01"]
    with ExitStack() as stack:
        ranks = [stack.enter_context(subprocess.Popen(each, stderr=subprocess.PIPE, text=True)) for each in commands]
        try:
            for rank in ranks:
                _, stderr = rank.communicate(timeout=2 * GLOO_TIMEOUT_S)
                if rank.returncode != 0:
                    return (stderr.strip().splitlines() or [f"exit status {rank.returncode}"])[-1]
        except subprocess.TimeoutExpired:
            return f"no answer within {2 * GLOO_TIMEOUT_S:g} s"
        finally:
            for rank in ranks:
                rank.kill()
    return None


def host_name() -> Iterator[Finding]:
    """Check whether other machines could find this one by its name."""
    name, address = socket.gethostname(), _address()
    remedy = f"for runs on several machines, add {name} and its address to their /etc/hosts or to DNS"
    if address is None:
        yield Finding("warning", f"host name {name}: does not resolve, which may hang runs on several machines", remedy)
    elif interfaces.is_loopback(address):
        yield Finding("absent", f"host name {name}: is {address} here, which other machines cannot reach", remedy)
    else:
        yield Finding("ok", f"host name {name}: is {address}")


def _address() -> str | None:
    """Resolve this host's name, preferably not to a loopback address. A thread does it, because DNS may hang."""
    found: list[str] = []

    def look_up() -> None:
        with suppress(OSError):
            found.extend([str(entry[4][0]) for entry in socket.getaddrinfo(socket.gethostname(), None)])

    thread = threading.Thread(target=look_up, daemon=True)
    thread.start()
    thread.join(DNS_TIMEOUT_S)
    return min(found, key=interfaces.is_loopback, default=None)


def site() -> Iterator[Finding]:
    """Check the site's own configuration, if the environment names one."""
    from distsgd.runner.request.compose import compose

    if names := [name for name in ("DISTSGD_CONFIG_DIR", "DISTSGD_LAUNCHER") if os.environ.get(name)]:
        try:
            compose(Request.of(["dry_run=true"]))
            yield Finding("ok", ", ".join(f"{name}={os.environ[name]}" for name in names))
        except ConfigError as error:
            yield Finding("failed", str(error))


def emulated_hosts() -> Iterator[Finding]:
    from distsgd.runner.emulation.limits import able

    reason, has_netem = able()
    if reason is not None:
        yield Finding("absent", f"emulated hosts (launcher=emulated): {reason}")
    else:
        yield Finding("ok", "emulated hosts (launcher=emulated)" + ("" if has_netem else ", without delay and loss"))


def slurm() -> Iterator[Finding]:
    if reason := why_no_slurm():
        yield Finding("absent", f"SLURM: {reason}; {NO_SLURM}")
        return
    try:
        yield Finding("ok", f"SLURM: {output_of(['sbatch', '--version']).strip()}")
        partitions = output_of(["sinfo", "--noheader", "--format=%P: %D nodes %T"])
        yield Finding("ok", "partitions: " + ", ".join(partitions.splitlines()))
        output_of(["squeue", "--me"])
        yield Finding("ok", "squeue answers")
    except QueueError as error:
        yield Finding("failed", str(error), f"check with `sinfo` whether SLURM is up; {NO_SLURM}")
        return
    try:
        output_of(["sacct", "--noheader", "--format=JobID", "--starttime=now"])
        yield Finding("ok", "sacct answers, so SLURM remembers how old jobs ended")
    except QueueError as error:
        yield Finding("absent", f"{error}; distsgd reads a job's output to learn how it ended")
    try:
        yield Finding("ok", f"submitit {metadata.version('submitit')}")
    except metadata.PackageNotFoundError:
        yield Finding("failed", "submitit: is not installed", "pip install -U submitit")


def data_sets() -> Iterator[Finding]:
    """Look for the datasets' files, without reading them."""
    try:
        from distsgd.runner.data import cifar, files, idx_files
    except Exception:  # the check of torch reports this
        return
    yield Finding("ok", "datasets digits and synthetic: built in")
    known = {each.name: (each.layouts(None), each.remedy) for each in (idx_files.MNIST, idx_files.FASHION_MNIST)}
    known |= {name: (cifar.layouts(name, None), cifar.REMEDY) for name in ("cifar10", "cifar100")}
    for name, (layouts, remedy) in known.items():
        if (found := files.complete(layouts)) is not None:
            yield Finding("ok", f"dataset {name}: {found.folder}")
        else:
            yield Finding("absent", f"dataset {name}: not in {layouts[0].folder} or the other usual folders", remedy)
    folder = files.base(None) / "imagenet"
    if (folder / "train").is_dir() and (folder / "val").is_dir():
        yield Finding("ok", f"dataset imagenet: {folder}")
    else:
        remedy = "set dataset.root, or set DISTSGD_DATA to the folder that holds imagenet/"
        yield Finding("absent", f"dataset imagenet: no train/ and val/ in {folder}", remedy)


def results(results_dir: Path) -> Iterator[Finding]:
    """Check that the results folder can be written and locked, and has free space."""
    existing = next(folder for folder in (results_dir.absolute(), *results_dir.absolute().parents) if folder.exists())
    what, writable = f"results in {results_dir}", os.access(existing, os.W_OK)
    try:
        require(writable or results_dir.exists(), existing, ..., "cannot be written")
        if results_dir.exists():
            check_writable(str(results_dir))
            with locks.lock(results_dir / "runs" / f"doctor-{os.getpid()}"):
                pass
    except (ConfigError, OSError) as error:
        yield Finding("failed", f"{what}: {error}", OTHER_FOLDER)
        return
    yield Finding("ok", f"{what}: can be written")
    if writable and not locks.has_flock(existing):
        remedy = f"mount it with locks (Lustre: -o flock), or {OTHER_FOLDER}"
        yield Finding("warning", f"{what}: the file system has no flock, so locks rely on timestamps", remedy)
    yield _free_space(existing)


def _free_space(folder: Path) -> Finding:
    free = shutil.disk_usage(folder).free
    what, remedy = f"free disk space there: {free / 1e9:.3g} GB", f"free some space, or {OTHER_FOLDER}"
    if free < HARDLY_ANY_DISK:
        return Finding("failed", what, remedy)
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            os.posix_fallocate(file.fileno(), 0, QUOTA_PROBE)
    except OSError as error:
        if error.errno in (errno.EDQUOT, errno.ENOSPC):
            return Finding("failed", f"{what}, but writing {QUOTA_PROBE / 1e6:g} MB fails ({error.strerror})", remedy)
    return Finding("warning", what, "checkpoints may fill the disk") if free < LITTLE_DISK else Finding("ok", what)
