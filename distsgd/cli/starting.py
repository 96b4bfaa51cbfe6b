"""`distsgd start`: finds the run that a command continues, or begins one, and then joins it."""

import contextlib
import os
import secrets
import shlex
from collections.abc import Sequence

from distsgd.cli import addresses, invitation
from distsgd.cli.entering import RUN
from distsgd.cli.launcher import Launcher, Plan
from distsgd.cli.own_folder import folders_of, keep_success, name_of
from distsgd.cli.started_runs import StartedRun, StartedRuns, in_full
from distsgd.cli.terminal import say
from distsgd.core.files import read_json
from distsgd.core.meeting import places
from distsgd.core.network import tls
from distsgd.core.network.sockets import Address, parse_address
from distsgd.core.own_code import edited_files


def start(place: str | None, plan: Plan, flags: Sequence[str], is_new: bool) -> int:
    """Return the exit code. The other machines need the `flags` too."""
    runs = StartedRuns(plan.folder)
    with contextlib.ExitStack() as stack:
        runs.lock(stack)
        known = runs.read()
        command = shlex.join(plan.command)
        typed_in = os.path.relpath(os.curdir, runs.root)
        if place:
            before = next((each for each in known if name_of(each.place) == name_of(in_full(place))), None)
        else:
            before = None if is_new else _to_continue(known, command, typed_in, plan)
        if not tls.has_secret():
            os.environ[tls.VARIABLE] = before.secret if before else secrets.token_hex(16)
        is_chosen = not place and (before is None or before.is_chosen)
        place = place or (_place_again(before) if before else _new_place(known))
        store = places.store_at(place, "PLACE")
        run = StartedRun(in_full(place), os.environ[tls.VARIABLE].strip(), command, typed_in, is_chosen)
        if before and before.place == run.place:
            run = run._replace(is_chosen=before.is_chosen, serves=before.serves)

        def invite(serves: bool, has_finished: bool) -> None:
            runs.keep(run._replace(serves=serves))
            has_changed = before is not None and (before.place, before.secret) != (run.place, run.secret)
            if before and not has_finished:
                say(f"this continues {run.place}. `distsgd start --new` would begin another run")
            if has_changed:
                say("THE LINE HAS CHANGED in its address or secret. With the new one, the others keep their progress")
            if has_changed or not has_finished:
                invitation.show(run, flags, runs.file)
                address = _address_of(run) if serves else None
                if address and run.is_chosen:
                    say(invitation.how_to_reach(address))
                elif address and address.is_loopback:
                    say(f"other machines reach {address.host} only through a tunnel, such as one of SSH")

        return Launcher(store, plan._replace(is_host=run.serves), invite).run()


def _to_continue(known: Sequence[StartedRun], command: str, typed_in: str, plan: Plan) -> StartedRun | None:
    """Return the last run of this command, unless that has finished, or had other code."""
    run = next((each for each in known if (each.command, each.typed_in) == (command, typed_in)), None)
    if run is None:
        if known:
            remedy = f"To continue the last one with this command, write `distsgd start {shlex.quote(known[0].place)}`"
            say(f"this is another command, so it begins A NEW RUN. Each earlier command continues its own. {remedy}")
        return None
    folders = folders_of(plan.folder, run.place)
    if any(map(keep_success, folders)):
        say(f"{run.place} has finished, so this begins A NEW RUN")
        return None
    if not plan.settings.get("check", True):
        return run
    described = [file for folder in folders for file in folder.glob("training-*.json")]
    if edited := [name for file in described for name in edited_files(read_json(file) or {}, file.parent)]:
        remedy = f"`distsgd start {shlex.quote(run.place)} --set check=false` continues that with the new code"
        say(f"{edited[0]} has changed, so this begins A NEW RUN. The checkpoint of the last one stays; {remedy}")
        return None
    return run


def _new_place(known: Sequence[StartedRun]) -> str:
    """Keep the last run's port, which the user may have opened. The name must be new on the other machines too."""
    last = next((_address_of(each) for each in known if each.is_chosen), None)
    return f"tcp://{addresses.free_address(last)}/run-{secrets.token_hex(3)}"


def _place_again(run: StartedRun) -> str:
    """Return the run's place, with another host or port if this machine has lost them."""
    if not run.is_chosen or (old := _address_of(run)) is None:
        return run.place
    new = addresses.free_address(old)
    if new == old or _is_served(run.place):
        return run.place
    if new.host != old.host:
        say(f"this machine's address has changed from {old.host} to {new.host}")
    if new.port != old.port:
        say(f"another program has taken port {old.port}, so the run moves to port {new.port}")
    return f"tcp://{new}/{name_of(run.place)}"


def _is_served(place: str) -> bool:
    """This folder may be a copy from a machine that still trains. Moving the run would then make two of it."""
    with contextlib.suppress(OSError), contextlib.closing(places.store_at(place, "PLACE")) as store:
        return store.get(RUN) is not None
    return False


def _address_of(run: StartedRun) -> Address | None:
    return parse_address(run.place.removeprefix("tcp://").partition("/")[0])
