"""`experiments pack` writes an image folder into one file, which is faster to read."""

import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Annotated

import typer
lazy import torch
lazy from rich.console import Console
lazy from rich.progress import MofNCompleteColumn, Progress

from distsgd.runner.commands.options import option, output_option, say, user_errors
from distsgd.runner.data.files import notes
from distsgd.runner.errors import require
from distsgd.runner.runs.metrics import bytes_written
lazy from distsgd.runner.data import fingerprint
lazy from distsgd.runner.data.packed import ENDING, Pack, is_packed, unfinished
lazy from distsgd.runner.data.packing import Packer
lazy from distsgd.runner.data.pictures import examine_some

LARGEST = 65_500  # pixels: the longest side of a JPEG


def pack(
    folder: Annotated[Path, typer.Argument(help="An image folder, as for dataset.root.", show_default=False)],
    size: Annotated[int, typer.Option(help="Scale larger images down to this shorter side, in pixels.")] = 256,
    decoded: Annotated[bool, option("Store pixels, not JPEGs: faster, but many times larger.", "--decoded")] = False,
    output: Annotated[Path | None, output_option("FOLDER.packed")] = None,
) -> None:
    """Pack an image folder into one file that is faster to read.

    Train on it with dataset.root=FOLDER.packed. Repeat the command to go on after an interruption, or to check the
    file against the folder.
    """
    with user_errors():
        require(1 <= size <= LARGEST, "--size", size, f"must be between 1 and {LARGEST:,}")
        torch.set_num_threads(1)  # the packer has a thread per core
        source = folder.expanduser().absolute()
        source = source.resolve() if source.name == ".." else source
        is_folder = not (source.is_file() and is_packed(source))
        require(is_folder, folder, ..., "is a packed file", "give the folder that it was made from")
        path = Path(f"{source}{ENDING}") if output is None else output.expanduser()
        path = path / f"{source.name}{ENDING}" if output and path.is_dir() else path
        with ExitStack() as stack:
            stack.callback(_say_notes)  # also before an error
            progress = stack.enter_context(_progress())
            packer = Packer(source, path, size, decoded, progress)
            _say_notes()
            existed = path.exists()
            if why := packer.why_outdated() if existed else "is new":
                say(f"{path} {why}, so it is written again" if existed else None)
                packer.write()
            elif (draft := unfinished(packer.path)).exists():
                say(f"{draft} is from another `experiments pack`; delete it unless that is still running")
            (Pack(packer.path).findings or examine_some(packer.listing.some(fingerprint.MOST_FILES))).tell()
        facts = (
            f"{packer.count:,} images of {len(packer.listing.classes):,} classes, {bytes_written(path.stat().st_size)}"
        )
        typer.echo(f"{path}{'' if why else ' is up to date'}: {facts}")
        typer.echo(f"train on it with: dataset=imagenet {shlex.quote(f'dataset.root={path}')}")


def _say_notes() -> None:
    say(*notes)
    notes.clear()


@contextmanager
def _progress() -> Iterator[Callable[[str, int, int], None]]:
    """Show a progress bar on a terminal, and a line for every tenth of a large folder elsewhere."""
    console = Console(stderr=True)
    columns = *Progress.get_default_columns(), MofNCompleteColumn()
    bar = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
    task = bar.add_task("listing", total=None)

    def show(activity: str, done: int, total: int) -> None:
        if done % 16 == 0:
            if bar.tasks[0].description != activity:
                bar.reset(task, completed=done)  # the estimate of the time starts again
            bar.update(task, description=activity, completed=done, total=total)
        if bar.disable and total >= 10_000 and done % (total // 10) == 0:
            say(f"{activity}: {done:,} of {total:,} images")

    try:
        with bar if console.is_terminal else nullcontext():
            yield show
    except KeyboardInterrupt:
        say("experiments: stopped; repeat the command to go on")
        raise typer.Exit(130) from None
