"""What a method needs of a user's loop to step ahead: postponed clipping, late steps and provisional ones.

`postpone` starts a gradient's mean, `descend_late` takes its step, and `descend_ahead` takes one that the optimizer
forgets. The true weights depend only on the gradients that were sent, so taking the true step early needs no other
worker (`Stepper.settle`). Evaluations, checkpoints and handovers settle first.

What a script may notice:

- After `clip_grad_norm_` on all trained weights, the true step clips the mean gradient. The call returns this worker's
  norm, and leaves the gradient as it is. Of several calls in one step, the smallest limit acts once. We replace that
  function, because its effect alone would not tell a limit from a constant factor.
- Other edits of gradients act on each worker's own, before it is sent. The rotation spreads a little noise over each
  128 values, so a masked gradient does not freeze single weights.
- The true step uses the first worker's `lr`, `weight_decay`, `momentum` and `betas` of the step to which the gradient
  belongs. They travel in a header with each gradient.
- Each worker keeps the scale of its own `GradScaler`. A gradient that has overflowed is left out of the mean.
- After `step()`, the weights are provisional. With a split batch they are the true ones, one step late, until the
  script gets its next batch.
- Edits of the weights may be lost. The first three steps and every hundredth are checked, and give a warning.
- Trainer's and Accelerate's checkpoints grow by two vectors of the model's size, which are stored twice.
- Under `distsgd start`, `zero_grad(set_to_none=False)` costs one more copy of the gradient, and the first provisional
  step is left out.
- A provisional step copies the optimizer's state: in pieces for those of torch and bitsandbytes, and otherwise whole.
"""
