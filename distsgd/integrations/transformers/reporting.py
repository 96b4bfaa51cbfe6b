"""Tells a trainer's callbacks whether this is the main process of the job. On an added machine, none is."""

from typing import Any

from transformers import ProgressCallback

from distsgd.integrations.muting.stages import MUTING


def follow_muting(trainer: Any, has_begun: bool) -> None:
    """If the training `has_begun`, the trackers of a machine that takes over must still begin."""
    state = trainer.state
    was_main = state.is_world_process_zero
    state.is_world_process_zero = trainer.is_world_process_zero() and not MUTING.is_added
    if was_main or not (state.is_world_process_zero and has_begun):
        return
    for each in trainer.callback_handler.callbacks:
        if isinstance(each, ProgressCallback) or type(each).__module__.startswith("transformers.integrations"):
            if hasattr(each, "_initialized"):
                each._initialized = False
            each.on_train_begin(trainer.args, state, trainer.control, model=trainer.model)
