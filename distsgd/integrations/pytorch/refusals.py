"""Why a plain script cannot be trained on several machines, and what to do about it."""

from distsgd.errors import UnshareableError

WRAP = """add these lines, as docs/own-loop.md explains:
    optimizer = distsgd.DistributedOptimizer(optimizer, model, "auto", total_steps=STEPS)
    loader = DataLoader(dataset, batch_sampler=optimizer.sampler(dataset, BATCH_SIZE))
    for step, batch in zip(optimizer.steps(STEPS, scheduler), loader):
        ...  # your step
    optimizer.finish()"""
NAME_LOADER = "name the training loader's variable with --set loader=NAME"
NAME_MODEL = "name its variable with --set model=NAME"
NO_LOADER = "if each machine draws other batches as rank 0, begin a new run with --batch grow --set loader=none"
TOGETHER = "step all optimizers right after each other, as for one model. distsgd cannot train a GAN"


def refusal(problem: str, *remedies: str) -> UnshareableError:
    return UnshareableError("the script", ..., problem, "; or ".join([*remedies, WRAP]))


def other_optimizer(optimizer: object) -> UnshareableError:
    return refusal(f"steps a {type(optimizer).__name__} that distsgd has not taken for its optimizer")
