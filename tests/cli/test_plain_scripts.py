"""What only plain PyTorch scripts need. They also have their rows in the tables of the other adapters."""

import json
import signal
import sys
import textwrap

import pytest
from environments import python_with
from joined_machines import TORCHRUN, script
from test_split_adapters import AUTO, EXACT, SPLIT, alone, assert_own_result, command

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
PAIR = *EXACT, "--machines", "2", "--set", "quotas=[2,1]"
SETUP = """
import itertools, torch
from torch.utils.data import DataLoader
model, other = torch.nn.Linear(2, 1), torch.nn.Linear(2, 1)
data = DataLoader(torch.arange(48.0).view(24, 2), 4, shuffle=True)
more = DataLoader(torch.ones(24, 2), 4)
optimizer = torch.optim.SGD(model.parameters(), 0.001)
def learn(x):
    model(x).mean().backward()
    optimizer.step()
"""
REFUSED = {
    "itertools.cycle": "for x in itertools.cycle(data): learn(x)",
    "two loaders": "for x, y in zip(data, more): learn(x + y)",
    "without a new batch": "for x in data: learn(x); learn(x)",
    "does not train on the first batch": "for i, x in enumerate(data): i < 3 or learn(x)",
    "does not read its loader inside": "rest = iter(data); next(rest)\nfor x in rest: learn(x)",
    "from 6 to 2 batches": "for _ in 1, 2:\n for x in data: learn(x)\n data.dataset.resize_(8, 2)",
    "has replaced its training loader": "for each in data, more:\n for x in each: learn(x)",
    "has unfrozen": "model.bias.requires_grad_(False)\nfor x in data: learn(x); model.bias.requires_grad_(True)",
    "trains without loss.backward()": """
        for i, x in enumerate(data): torch.autograd.backward(model(x).mean()); i % 2 and optimizer.step()
    """,
    "cannot train a GAN": """
        second = torch.optim.SGD(other.parameters())
        for x in data: learn(x); other(x).mean().backward(); second.step()
    """,
}


def written(machines, code):
    (file := machines.folder / "train.py").write_text(SETUP + textwrap.dedent(code))
    return [python_with("accelerate"), str(file)]


@pytest.mark.gate
def test_a_split_batch_gives_the_scripts_own_result(machines):
    words = command("pytorch", scales=True, two_optimizers=True, sets_rate=True)
    expected = alone(machines, words)
    pair = [machines.join(words, *PAIR) for _ in range(2)]
    assert_own_result(machines, expected, *pair)
    assert len(pair[1].samples) > 20
    assert pair[0].output.count("(77 samples), for about 21 steps") == 1


def test_odd_steps_give_the_scripts_own_result(machines):
    """The first training ends inside a step. The second takes each epoch's last step after its loop."""
    code = """
        torch.manual_seed(0)
        for flushes in False, True:
            model = torch.nn.Linear(2, 1)
            optimizer = torch.optim.SGD(model.parameters(), 0.001)
            for epoch in range(4):
                for place, x in enumerate(data, 1):
                    (model(x.requires_grad_() / 9).square().sum() / data.batch_size).backward()
                    assert x.grad is not None
                    if place % 4 == 0:
                        optimizer.step()
                        optimizer.zero_grad()
                if flushes:
                    optimizer.step()
                    optimizer.zero_grad()
            other.add_module(str(flushes), model)
            torch.manual_seed(1)
        model(x := torch.ones(2, requires_grad=True)).backward()
        torch.save([x.grad, *(each.state_dict() for each in other.children())], "result.pt")
    """
    expected = alone(machines, words := written(machines, code))
    assert_own_result(machines, expected, *(machines.join(words, *PAIR) for _ in range(2)))
    assert "cuts the batches" in machines.outputs


@pytest.mark.parametrize("accelerates", [False, True])
def test_a_repeated_step_does_not_move_the_end_that_a_script_finds_by_its_loaders_length(machines, accelerates):
    code = f"""
        import os, pathlib
        torch.manual_seed(0)
        model.reset_parameters()
        net, backward = model, lambda loss: loss.backward()
        if {accelerates}:
            import accelerate
            accelerator = accelerate.Accelerator(cpu=True)
            net, optimizer, data = accelerator.prepare(model, optimizer, data)
            backward = accelerator.backward
        for epoch in range(3):
            for place, x in enumerate(data, 1):
                if (epoch, place) == (1, 2) and os.environ.get("FAILS_ONCE") and not os.path.exists("failed"):
                    pathlib.Path("failed").touch()
                    os.kill(os.getpid(), 9)
                backward(net(x / 9).square().mean())
                if place % 4 == 0 or place == len(data):
                    optimizer.step()
                    optimizer.zero_grad()
        torch.save(model.state_dict(), "result.pt")
    """
    expected = alone(machines, words := written(machines, code))
    assert_own_result(machines, expected, machines.join(words, *PAIR), machines.join(words, *PAIR, FAILS_ONCE="1"))
    assert "machine 1 left" in machines.outputs
    assert "its result may differ" in machines.outputs  # we cannot see how a script groups its batches


@pytest.mark.real_python
def test_a_growing_batch_keeps_an_unseeded_split_alike_and_schedules_whole(machines):
    code = """
        import numpy, random
        split = torch.randperm(9), numpy.random.rand(), random.random()
        scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 2 * len(data))
        count = 0
        for epoch in range(2):
            for x in data:
                learn(x)
                scheduler.step(count := count + 1)
        rates = scheduler.get_last_lr()
        optimizer = torch.optim.SGD(model.parameters(), 0.001)
        batches = iter(data)
        for _ in range(len(data)):
            learn(next(batches))
        torch.save([count, rates, split], "result.pt")
    """
    assert machines.one_result(*machines.pair(written(machines, code), "--method", "allreduce"))[:2] == [6, [0.0]]


def test_a_compiled_model(machines):
    """Its loss is compiled too, and does not show which tokens it counts. So all samples have equally many."""
    words = command("pytorch", compiles=True, shortest=10)
    expected = alone(machines, command("pytorch", shortest=10))
    assert_own_result(machines, expected, *(machines.join(words, *PAIR) for _ in range(2)))


def test_alone_a_script_that_reads_ahead_keeps_its_bits(machines):
    words = command("pytorch", reads_ahead=True, dropout=0.3, loaders=1)
    expected = alone(machines, words)
    assert_own_result(machines, expected, machines.join(words, *SPLIT), tolerance=0)


@pytest.mark.parametrize("cut", ["true", "null"])
def test_a_script_that_reads_ahead_stays_exact_when_only_the_deal_changes(machines, cut):
    """Unless it is told to, the second machine does not help."""
    words = command("pytorch", reads_ahead=True, shortest=10)
    expected = alone(machines, words)
    pair = [machines.join(words, *PAIR, "--set", f"cut={cut}") for _ in range(2)]
    assert_own_result(machines, expected, *pair[: 1 + (cut == "true")])
    assert ("is not exact" in pair[0].output) == (cut == "true")  # a forced cut has no proof


def test_ddp_with_three_processes_beside_one(machines):
    expected = alone(machines, command("pytorch", 3))
    flags = *PAIR, "--set", "quotas=[3,1]"
    pair = [machines.join(command("pytorch", count, needs_ddp=True), *flags) for count in (3, 1)]
    assert_own_result(machines, expected, *pair)


@pytest.mark.parametrize("habit", ["sets_rate", "reads_ahead"])
def test_a_step_that_cannot_be_repeated_is_made_up(machines, habit):
    words = command("pytorch", epochs=10, **{habit: True})
    with machines.slowly():
        first, second = (machines.join(words, *PAIR, "--set", "cut=true") for _ in range(2))
        machines.until_batches(second, 30)
        second.signal_command()
        (machines.folder / "pause").touch()
        machines.until_said(second, "has joined")
    assert machines.one_result(first, second)["step"] == 70
    assert len(first.samples + second.samples) >= 10 * 77
    assert "is not exact" in first.output


def test_a_batch_that_one_machine_skips_is_named_once_and_both_call_the_training_not_exact(machines):
    code = """
        import os
        for epoch in range(3):
            for place, x in enumerate(data):
                if place != 2 or "SKIPS" not in os.environ:
                    learn(x)
        torch.save(model.state_dict(), "result.pt")
    """
    words = written(machines, code)
    first = machines.join(words, *PAIR, "--set", "cut=true")
    second = machines.join(words, *PAIR, "--set", "cut=true", SKIPS="yes")
    machines.one_result(first, second)
    assert [each.output.count("has skipped its part of a batch") for each in (first, second)] == [0, 1]
    assert all("the training is not exact" in each.output for each in (first, second)), machines.outputs


@pytest.mark.parametrize(("accelerates", "flags"), [(False, EXACT), (True, EXACT), (True, ("--machines", "1"))])
def test_the_best_checkpoint_and_early_stopping_survive_a_stop(machines, accelerates, flags):
    """The score is best after epoch 1. The stop comes in epoch 5, and the patience ends after epoch 7."""
    code = """
        import os, time
        class EarlyStopping:
            def __init__(self):
                self.counter = 0
        def main():
            best = float("inf")
            bad_epochs = 0
            stopper = EarlyStopping()
            torch.nn.init.zeros_(model.bias)
            for epoch in range(20):
                for place, x in enumerate(data):
                    optimizer.zero_grad()
                    learn(x)
                    if (epoch, place) == (5, 0) and os.path.exists("../slow"):
                        print("is in epoch 5")
                        while os.path.exists("../slow"):
                            time.sleep(0.05)
                model.eval()
                score = (model.bias.detach()[0] + 0.012).abs()
                if score < best:
                    best = score
                    bad_epochs = stopper.counter = 0
                    torch.save(model.bias, "best.pt")
                    torch.save(model.bias, f"best-{os.getpid()}.pt")
                else:
                    bad_epochs += 1
                    stopper.counter += 1
                if bad_epochs == 6:
                    break
                model.train()
            torch.save([epoch, stopper.counter, best, torch.load("best.pt").detach()], "result.pt")
        main()
    """
    prepares = """
        from accelerate import Accelerator
        model, optimizer, data = Accelerator().prepare(model, optimizer, data)
    """
    expected = alone(machines, words := written(machines, prepares * accelerates + code))
    assert expected[:2] == [7, 6]
    with machines.slowly():
        machine = machines.join(words, *flags)
        machines.until_said(machine, "is in epoch 5")
        machine.process.send_signal(signal.SIGINT)
        machines.until(lambda: any(machine.folder.glob(".distsgd/**/leave*")))
    machines.ends(machine)
    assert not (machine.folder / "result.pt").exists(), machines.outputs
    machines.join(words, *flags, on=machine)
    assert_own_result(machines, expected, machine)
    if flags == EXACT:  # the replay is muted
        assert len([*machine.folder.glob("best-*.pt")]) == 1
    else:
        assert "keeps the earlier best.pt" in machine.output
        assert machine.output.count(".pt with the CURRENT weights") == 1


def test_gossip_in_two_trainings_in_a_row(machines):
    pair = machines.pair(command("pytorch", trainings=2), "--method", "sgp")
    assert machines.one_result(*pair)["step"] == 3 * 4
    assert pair[0].output.count("To correct that") == 2


@pytest.mark.parametrize("launcher", [(), TORCHRUN], ids=["python", "torchrun"])
def test_a_script_without_a_loader_draws_its_own_batches_and_returns(machines, launcher):
    flags = "--batch", "split", "--method", "local_sgd", "--set", "period=4"
    with machines.slowly():
        first, second = machines.pair(script("without_loader", launcher=launcher), *flags)
        machines.until_batches(second, 20)
        second.signal_command()
        machines.until_said(second, "has joined")
    assert machines.one_result(first, second)["step"] == 150
    assert len({*map(tuple, first.batches)} & {*map(tuple, second.batches)}) <= 2  # drawn before the first step
    assert "divide the script's gradient_accumulation_steps" in first.output


def test_a_script_without_a_loader_lets_a_later_machine_in(machines):
    with machines.slowly():
        first = machines.join(script("without_loader"), *AUTO)
        machines.until_batches(first, 20)
        second = machines.join(script("without_loader"), *AUTO)
        machines.until_said(second, "has joined")
    assert machines.one_result(first, second)["step"] == 150
    assert "drifted" not in machines.outputs
    assert "first replays its script" in second.output


def test_alone_a_script_without_a_loader_keeps_its_bits_and_its_unused_weights(machines):
    code = """
        torch.manual_seed(0)
        model = torch.nn.Linear(2, 1)
        model.unused = torch.nn.Linear(2, 1)
        optimizer = torch.optim.AdamW(model.parameters())
        for step in range(30):
            learn(torch.randn(4, 2))
        torch.save(model.state_dict(), "result.pt")
    """
    expected = alone(machines, words := written(machines, code))
    assert_own_result(machines, expected, machines.join(words, *SPLIT), tolerance=0)


def test_batches_in_a_fixed_order_refuse_only_the_added_machine(machines):
    pair = machines.pair(script("without_loader", json.dumps({"is_fixed": True})))
    assert machines.ends(*pair) == [0, 2], machines.outputs
    assert "THE SAME WORK" in pair[1].output
    assert len(pair[1].batches) < 10


@pytest.mark.parametrize(("flags", "code"), [((), 2), (("--set", "loader=none"), 0)], ids=["guessed", "vouched"])
def test_equal_inputs_are_found_although_the_script_draws_random_numbers(machines, flags, code):
    words = written(machines, "for step in range(9): torch.rand(1); learn(data.dataset[step])")
    pair = machines.pair(words, "--method", "sgp", *flags)
    assert machines.ends(*pair) == [0, code], machines.outputs
    assert "the same inputs as on another machine" in pair[1].output


@pytest.mark.parametrize(("setting", "why"), [("cut=false", "cannot be split"), ("quotas=[9,1]", "has too few parts")])
def test_quotas_that_cannot_hold_are_named_although_the_script_logs_to_a_file(machines, setting, why):
    code = """
        import logging.config
        logging.config.dictConfig({"version": 1, "disable_existing_loggers": True})
        logging.basicConfig(filename="log.txt", level="ERROR")
        for x in data: learn(x)
    """
    words = written(machines, code)
    pair = [machines.join(words, *PAIR, "--set", setting) for _ in range(2)]
    assert machines.ends(*pair) == [0, 0], machines.outputs
    assert [each.output.count("CANNOT KEEP THE QUOTAS") for each in pair] == [1, 1]
    assert f"QUOTAS, because a step {why}" in pair[0].output


@pytest.mark.parametrize("reason", REFUSED)
def test_a_wrong_guess_is_refused_with_the_lines_to_add(machines, reason):
    only = machines.join(written(machines, REFUSED[reason]), *AUTO)
    assert machines.ends(only) == [2], only.output
    assert reason in only.output
    assert "optimizer = distsgd.DistributedOptimizer(" in only.output
    assert "Traceback" not in only.output


def test_settings_correct_the_guesses(machines):
    words = written(machines, "both = torch.nn.Sequential(model)\nhidden = [learn]\nfor x in more: hidden[0](x)")
    only = machines.join(words, *SPLIT, "--set", "loader=mor")
    assert machines.ends(only) == [2]
    assert "use one of: data, more" in only.output
    machines.join(words, *SPLIT, "--set=loader=more", "--set=model=both", "--set=total_steps=6", on=only)
    assert machines.ends(only) == [0], only.output
    assert "trains both (Sequential) with SGD, on more (24 samples), for about 6 steps" in only.output


def test_a_process_that_trains_nothing_stays_as_it_is(machines):
    code = "import sys, torch; print(type(iter(torch.utils.data.DataLoader([1]))), 'distsgd.own_loop' in sys.modules)"
    only = machines.join([sys.executable, "-c", code], *SPLIT)
    machines.ends(only)
    assert "_SingleProcessDataLoaderIter'> False" in only.output
