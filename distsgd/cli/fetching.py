"""`distsgd fetch`: gets the model of the next round from a living worker, or else the newest that is stored."""

from pathlib import Path

from distsgd.cli.terminal import plain, say
from distsgd.core.meeting.store import Store
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, DistsgdError

ELSEWHERE = "fetch on a machine that has trained, with the --folder of its distsgd join, or take what its script saved"


def fetch(store: Store, output: str | Path, root: Path = Path(".distsgd"), away: DistsgdError | None = None) -> None:
    """`root` is the folder of `distsgd join` on this machine. `away` says why the meeting place cannot be used."""
    from distsgd.cli import current_model, model_files, stored_models  # they load torch

    target = model_files.Output(output)
    model = None
    if not away:
        try:
            model = current_model.download(store, target.is_folder) or stored_models.newest(store, root, is_away=False)
        except OSError as error:  # the server may end with its training
            away = DistsgdError(f"cannot use {store} ({reason(error)})")
    if away:
        if (model := stored_models.newest(store, root, is_away=True)) is None:
            raise DistsgdError(f"{away}. --folder {root} has no model of it either; {ELSEWHERE}")
        say(f"{store} does not answer, so the model comes from {root}")
    if model is None:
        problem = f"no machine that distsgd join has started is training there, and --folder {root} has no model of it"
        raise ConfigError("PLACE", store, problem, ELSEWHERE)
    target.write(model)
    print(plain(f"{output} has {model.what}{target.advice(model)}"))
