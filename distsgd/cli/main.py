"""Reads the command line of `distsgd`."""

import argparse
import contextlib
import logging
import math
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml

from distsgd.cli.started_runs import StartedRuns
from distsgd.cli.terminal import plain
from distsgd.core.conf.build import nearest
from distsgd.core.conf.options import options_of
from distsgd.core.elastic.seats import MOST_MACHINES
from distsgd.core.joined import GROW, SPLIT
from distsgd.core.meeting import places
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.serving import serve_until_stopped
from distsgd.core.meeting.store import Store
from distsgd.core.network import tls
from distsgd.core.network.streams import reason
from distsgd.core.network.tls import SecretError
from distsgd.core.output import survive_lost_output
from distsgd.entry_points import version
from distsgd.errors import ConfigError, DistsgdError, require
lazy from distsgd.cli import fetching, launcher, starting, status, stopping  # `fetching` loads torch

PLACE = "tcp://HOST:PORT/NAME, a bucket such as s3://BUCKET/NAME, or a shared folder"
EXAMPLE = "distsgd join tcp://HOST:29500/run-1 --machines 2 -- python train.py"
EXAMPLES = {"start": "distsgd start -- python train.py", "join": EXAMPLE}  # of the commands that train
BATCH = "split the script's batch between the machines, or grow it with each"
LISTENS = "PORT, or HOST:PORT to listen on one address only"
OUTPUT = "a new NAME.pt or NAME.safetensors, or NAME/ for a folder that from_pretrained opens"
ADDRESS = re.compile(r"([\w.-]+:\d{2,5}|\d+(\.\d+){3})(/.*)?")
SET_BY_JOIN = "elastic", "rank", "workers", "worker", "method"


class _Version(argparse.Action):
    """The flag --version. Unlike argparse's own, it looks up the version only if it is typed."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        print(version())
        parser.exit()


def parser() -> argparse.ArgumentParser:
    about = "Train one model on any machines. All need the same DISTSGD_SECRET, which start makes for you."
    first = f"Type `{EXAMPLES['start']}` on one machine, and the line that it prints on the others."
    main = argparse.ArgumentParser("distsgd", description=about, epilog=first)
    main.add_argument("--version", action=_Version, nargs=0, help="show the version and its commit")
    commands = main.add_subparsers(dest="name", required=True, metavar="COMMAND")

    def command(name: str, text: str, **more: Any) -> argparse.ArgumentParser:
        return commands.add_parser(name, help=text, description=f"{text[0].upper()}{text[1:]}.", **more)

    usage = "distsgd start [PLACE] [flags] -- COMMAND"
    start = command("start", "train at once, and print the line for other machines", usage=usage, epilog=first)
    usage = "distsgd join PLACE [flags] -- COMMAND"
    join = command("join", "start a training command on this machine, as one of several", usage=usage, epilog=first)
    status = command("status", "show each machine's state, step, speed and link")
    stop = command("stop", "make all machines save at one step and exit; the same start or join continues")
    fetch = command("fetch", "write the newest model to a file or a folder, during the training or after it")
    serve = command("serve", "run a meeting place on a machine that does not train")
    start.add_argument("place", metavar="PLACE", nargs="?", help=f"{PLACE} (default: a free port of this machine)")
    start.add_argument("--new", action="store_true", help="begin another run, even if this command has one here")
    start.add_argument("--machines", type=int, default=1, metavar="N", help="wait for so many at first (default: 1)")
    start.add_argument("--batch", choices=[SPLIT, GROW], help=f"{BATCH} (default: split)")
    join.add_argument("place", metavar="PLACE", help=PLACE)
    join.add_argument("--machines", type=int, metavar="N", help="wait for so many at the start; more can come later")
    join.add_argument("--batch", choices=[SPLIT, GROW], help=f"{BATCH} (default: as the run has begun, or split)")
    for each in (start, join):
        _add_training_flags(each)
    for each in (status, stop, fetch):
        each.add_argument("place", metavar="PLACE", nargs="?", help=f"{PLACE} (default: that of the last start here)")
        each.add_argument("--folder", type=Path, default=Path(".distsgd"), help="the --folder of start or join")
    status.add_argument("--watch", action="store_true", help="show it again every few seconds, until Ctrl-C")
    status.add_argument("--format", choices=["table", "json"], default="table", help="of the output (default: table)")
    stop.add_argument("--machine", type=int, metavar="RANK", help="retire only this machine; the others go on")
    fetch.add_argument("--output", "-o", default="model.pt", help=f"{OUTPUT} (default: model.pt)")
    serve.add_argument("address", nargs="?", default="29500", help=f"{LISTENS} (default: 29500)")
    serve.add_argument("--folder", type=Path, help="keep records and final models here (default: a temporary folder)")
    return main


def _add_training_flags(each: argparse.ArgumentParser) -> None:
    each.add_argument(
        "--method", metavar="NAME", help="such as auto or diloco (default: allreduce, or auto if the batch grows)"
    )
    each.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="such as period=16; repeatable")
    each.add_argument("--own-data", action="store_true", help="each machine has other data, and uses all of it")
    each.add_argument("--own-files", action="store_true", help="an added machine also writes files and uploads")
    restarts = "restart a crashed command so often without progress (default: 5)"
    each.add_argument("--restarts", type=int, default=5, metavar="N", help=restarts)
    pause = "the seconds between two checkpoints, but at least 20 times as long as a save takes (default: 600)"
    each.add_argument("--save-every", type=float, default=600, metavar="S", help=pause)
    each.add_argument("--folder", type=Path, default=Path(".distsgd"), help="for checkpoints (default: .distsgd)")


def main(words: Sequence[str] | None = None) -> None:
    words = [*(sys.argv[1:] if words is None else words)]
    end = words.index("--") if "--" in words else len(words)
    options, rest = (reader := parser()).parse_known_args(words[:end])
    if rest or (options.name not in EXAMPLES and end < len(words)):
        advice = f". Write -- before your command: {EXAMPLES[options.name]}" if options.name in EXAMPLES else ""
        reader.error(f"unrecognized arguments: {' '.join(rest or words[end:])}{advice}")
    logging.basicConfig(format="%(message)s")
    try:
        sys.exit(_run(options, words[end + 1 :]))
    except (DistsgdError, OSError) as error:
        place = getattr(options, "place", None) or "a file"
        text = f"cannot use {place}: {reason(error)}" if isinstance(error, OSError) else error
        print(f"distsgd: {plain(text)}", file=sys.stderr)
        sys.exit(2 if isinstance(error, ConfigError) else 1)
    except KeyboardInterrupt:
        sys.exit(130)


def _run(options: argparse.Namespace, command: list[str]) -> int:
    if options.name == "serve":
        serve_until_stopped(options.address, options.folder)
        return 0
    if (place := options.place) is not None:
        require(place or options.name != "start", "PLACE", ..., "is empty", "name one, or leave it out")
        is_address = ADDRESS.fullmatch(place) and not Path(place).exists()
        remedy = f"write tcp://{place}, or ./{place} for a folder"
        require(not is_address, "PLACE", place, "looks like an address", remedy)
    if options.name in EXAMPLES:
        return _train(options, command)
    store = _store(options)
    away = _why_away(store, is_started=place is None)
    if options.name == "fetch":
        with contextlib.closing(store):
            fetching.fetch(store, options.output, options.folder, away)
        return 0
    if away:
        if options.name == "status" and status.show_last_known(store, options.folder, options.format):
            return 0
        raise away
    if options.name == "status":
        status.show(store, options.watch, options.format)
    else:
        stopping.stop(store, options.machine)
    return 0


def _train(options: argparse.Namespace, command: list[str]) -> int:
    _check_join(options, command)
    survive_lost_output()
    flags = options.machines, options.method, _settings(options.set), options.own_data, options.save_every
    plan = launcher.Plan(command, options.folder, options.restarts, *flags, options.batch)
    plan = plan._replace(is_start=options.name == "start", own_files=options.own_files)
    if not plan.is_start:
        return launcher.Launcher(_store(options), plan).run()
    remedy = "leave out one of them. A PLACE with a new name begins a new run"
    require(not (options.new and options.place), "--new", ..., "chooses a place, so it takes no PLACE", remedy)
    for_all = ["--method", options.method] if options.method else []
    for_all += [word for pair in options.set for word in ("--set", pair)] + ["--own-data"] * options.own_data
    for_all += ["--own-files"] * options.own_files
    return starting.start(options.place, plan, for_all, options.new)


def _store(options: argparse.Namespace) -> Store:
    """Take the place and the secret from `distsgd start` in this folder, unless the user has given them."""
    runs = StartedRuns(options.folder)
    run = runs.last() if options.place is None else runs.at(options.place)
    if run is None:
        return places.store_at(options.place, "PLACE")
    if options.place is None or not tls.has_secret():
        os.environ[tls.VARIABLE] = run.secret
    options.place = run.place
    store = places.store_at(run.place, "PLACE")
    if isinstance(store, Client) and options.name != "join":
        store.is_here = run.serves  # a machine may not reach its own public address
    return store


def _why_away(store: Store, is_started: bool) -> DistsgdError | None:
    try:
        store.names("")
    except OSError as error:
        remedy = "check the address and the secret. A server that belongs to distsgd join ends with its training"
        if is_started and isinstance(store, Client):  # another run may have its port by now
            return DistsgdError(f"{store} is not running, or cannot be reached ({reason(error)})")
        away = DistsgdError(f"cannot use {store} ({reason(error)}); {remedy}")
        if isinstance(error, SecretError | PermissionError):
            raise away from None
        return away
    return None


def _check_join(options: argparse.Namespace, command: list[str]) -> None:
    require(command, "COMMAND", ..., "is missing", f"write it after --, as in: {EXAMPLES[options.name]}")
    problem = "needs the same data on all machines, so it does not work with --own-data"
    require(options.batch != SPLIT or not options.own_data, "--batch", SPLIT, problem, "use --batch grow")
    is_count = options.machines is None or 1 <= options.machines <= MOST_MACHINES
    require(is_count, "--machines", options.machines, f"must be from 1 to {MOST_MACHINES}")
    require(options.restarts >= 0, "--restarts", options.restarts, "must be 0 or more")
    require(0 < options.save_every < math.inf, "--save-every", options.save_every, "must be a positive number")
    if options.method not in (None, *(known := ["auto", *options_of("algorithm")])):
        raise ConfigError("--method", options.method, "there is no such method", nearest(options.method, known))


def _settings(pairs: Sequence[str]) -> dict[str, Any]:
    settings = {}
    for pair in pairs:
        key, has_value, text = pair.partition("=")
        require(key and has_value, "--set", pair, "must be KEY=VALUE, such as period=16")
        require(key not in SET_BY_JOIN, "--set", pair, "is decided by distsgd join and its flags", "leave it out")
        try:
            settings[key] = float(text) if "e" in text and text[:1].isdigit() else yaml.safe_load(text)  # as in 1e-3
        except yaml.YAMLError, ValueError:
            raise ConfigError("--set", pair, "its value must be a number, a word or a YAML mapping") from None
    return settings
