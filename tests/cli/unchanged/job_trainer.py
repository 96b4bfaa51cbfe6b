"""The job under Trainer."""

import job
import transformers
from job import OPTIONS


class Report(transformers.TrainerCallback):
    def on_step_end(self, *_, **__):
        job.reach("after the step")

    def on_evaluate(self, _, state, control, metrics, **__):
        job.report(epoch := round(state.epoch) - 1, metrics["eval_loss"])
        control.should_training_stop |= epoch == OPTIONS.get("ends_at")


settings = {"eval_strategy": "epoch", "save_strategy": "epoch", "save_total_limit": 2, "logging_steps": 3}
settings |= {"metric_for_best_model": "loss", "use_cpu": True, "report_to": "none", "disable_tqdm": True}
settings |= {"num_train_epochs": job.EPOCHS, "per_device_train_batch_size": job.BATCH} | OPTIONS.get("arguments", {})
model = job.Net()
model.config = transformers.PretrainedConfig()
trainer = transformers.Trainer(
    model,
    transformers.TrainingArguments("out", **settings),
    train_dataset=job.Data(),
    eval_dataset=job.Data(is_held_out=True),
    optimizers=(job.optimizer_of(model), None),
    callbacks=[Report()],
)
trainer.train()
job.save_result(model)
if trainer.args.push_to_hub:
    trainer.push_to_hub("The end")
