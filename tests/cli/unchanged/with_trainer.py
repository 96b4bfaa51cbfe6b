from accelerate import DistributedType, FullyShardedDataParallelPlugin
from task import BATCH, OPTIONS, Data, Net, Stream, save_result, whole_weights
from transformers import EarlyStoppingCallback, Trainer, TrainingArguments

settings = {"output_dir": "out", "num_train_epochs": 20, "learning_rate": 0.01, "per_device_train_batch_size": BATCH}
settings |= {"eval_strategy": "epoch", "save_strategy": "epoch", "save_total_limit": 2, "logging_strategy": "no"}
settings |= {"use_cpu": True, "report_to": "none", "disable_tqdm": True} | OPTIONS.get("arguments", {})
callbacks = [EarlyStoppingCallback(*OPTIONS["early_stopping"])] if "early_stopping" in OPTIONS else []
trainer = Trainer(
    Net(),
    TrainingArguments(**settings),
    train_dataset=Stream() if OPTIONS.get("streams") else Data(),
    eval_dataset=Data(8, first=OPTIONS.get("held_out", 1000)),
    callbacks=callbacks,
)
if OPTIONS.get("shards"):  # Accelerate offers FSDP2 only on GPUs, although it works on CPUs
    state, trainer.is_fsdp_enabled = trainer.accelerator.state, True
    state.distributed_type = DistributedType.FSDP
    state.fsdp_plugin = FullyShardedDataParallelPlugin(fsdp_version=2, state_dict_type="FULL_STATE_DICT")
    trainer.accelerator.get_state_dict = whole_weights
if "distribute" in OPTIONS:
    from distsgd.integrations.transformers import distribute

    distribute(trainer, **OPTIONS["distribute"])
trainer.train()
save_result(trainer.model, step=trainer.state.global_step)
