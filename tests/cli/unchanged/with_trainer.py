from types import FunctionType

from accelerate import DistributedType, FullyShardedDataParallelPlugin
from task import BATCH, DATED, OPTIONS, Data, MovingAverage, Net, Stream, save_result, whole_weights
from transformers import EarlyStoppingCallback, Trainer, TrainerCallback, TrainingArguments


class Events(TrainerCallback):
    def on_train_begin(self, *_, model, **__):
        self.average = MovingAverage(model)

    def on_step_end(self, _, state, control, model, **__):
        self.average.update(model)
        control.should_training_stop |= state.global_step == OPTIONS.get("ends_at")
        control.should_save |= state.global_step == OPTIONS.get("saves_at")


settings = {
    "output_dir": f"{DATED}/out" if DATED else "out",
    "num_train_epochs": 20,
    "learning_rate": 0.01,
    "per_device_train_batch_size": BATCH,
}
settings |= {"eval_strategy": "epoch", "save_strategy": "epoch", "save_total_limit": 2, "logging_strategy": "no"}
settings |= {"use_cpu": True, "report_to": "none", "disable_tqdm": True} | OPTIONS.get("arguments", {})
callbacks = [EarlyStoppingCallback(*OPTIONS["early_stopping"])] if "early_stopping" in OPTIONS else []
trainer = Trainer(
    Net(),
    TrainingArguments(**settings),
    train_dataset=Stream() if OPTIONS.get("streams") else Data(),
    eval_dataset=Data(8, first=OPTIONS.get("held_out", 1000)),
    callbacks=[*callbacks, events := Events()],
)
if OPTIONS.get("shards"):  # Accelerate offers FSDP2 only on GPUs, although it works on CPUs
    state, trainer.is_fsdp_enabled = trainer.accelerator.state, True
    state.distributed_type = DistributedType.FSDP
    state.fsdp_plugin = FullyShardedDataParallelPlugin(fsdp_version=2, state_dict_type="FULL_STATE_DICT")
    trainer.accelerator.get_state_dict = whole_weights
if OPTIONS.get("copies_loop"):  # as Unsloth does
    loop = Trainer._inner_training_loop
    Trainer._inner_training_loop = FunctionType(loop.__code__, dict(loop.__globals__), argdefs=loop.__defaults__)
if "distribute" in OPTIONS:
    from distsgd.integrations.transformers import distribute

    distribute(trainer, **OPTIONS["distribute"])
trainer.train(f"out/checkpoint-{OPTIONS['resumes']}" if "resumes" in OPTIONS else None)
save_result(trainer.model, step=trainer.state.global_step, average=events.average.shadow)
