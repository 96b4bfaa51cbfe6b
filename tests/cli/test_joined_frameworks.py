"""What only one framework does under `distsgd join`. test_adapters_by_events.py has what holds for all."""

import json
import shutil
import signal
from collections import Counter

import pytest
import torch
from joined_machines import TORCHRUN, script
from networks.reserved_port import reserved_port
from safetensors.torch import load_file, save_file

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
EPOCHS, WEIGHTS = 20, "model.safetensors"
SPARSE = "--method", "sparseloco", "--set", "period=5"


def command(name, launcher=(), **options):
    return script(name, json.dumps(options), launcher=launcher)


def test_a_script_that_counts_on_after_its_shortened_schedule_trains_no_more_and_is_told(machines):
    a, b = machines.pair(command("with_accelerate", steps=48), *SPARSE)  # looks like 4 epochs on one machine
    machines.one_result(a, b)
    assert [each.output.count("ENDS THE TRAINING at step 24") for each in (a, b)] == [1, 1]
    losses = [line.partition(": ")[2] for line in a.output.splitlines() if line.startswith("epoch ")]
    assert (len(losses), len({*losses})) == (EPOCHS, 4)
    assert len(a.batches) == 4 * 12 + EPOCHS - 4  # each later epoch has one idle batch


def test_trainers_that_share_their_output_folder_keep_their_checkpoints_apart(machines):
    out = machines.folder / "out"
    arguments = {"output_dir": str(out), "num_train_epochs": 4, "load_best_model_at_end": True}
    a, b = machines.pair(command("with_trainer", arguments=arguments), *SPARSE)
    machines.one_result(a, b)
    [other] = out.glob("machine-*")
    assert [each.output.count(f"uses {other}") for each in (a, b)] == [other.name == f"machine-{n}" for n in (0, 1)]
    first, second = (torch.load(each / "checkpoint-48/distsgd_rank0.pt") for each in (out, other))
    assert not first["optimizers"][0]["state"][0]["exp_avg"].equal(second["optimizers"][0]["state"][0]["exp_avg"])
    assert "starts again" not in a.output + b.output


@pytest.mark.parametrize("name", ["with_trainer", "with_accelerate", "with_lightning"])
def test_accumulated_batches_are_not_sent(machines, name):
    key = "accumulate_grad_batches" if name == "with_lightning" else "gradient_accumulation_steps"
    words = command(name, counts_bytes=True, epochs=2, accumulation=4, arguments={key: 4, "max_steps": 6})
    assert machines.one_result(*machines.pair(words, "--method", "allreduce"))["gradients_per_step"] == 1


def test_allreduce_under_trainer_equals_ddp_up_to_rounding(machines):
    arguments = {"num_train_epochs": 3, "gradient_accumulation_steps": 2, "warmup_steps": 2}
    (ddp := machines.add()).start(*command("with_trainer", (*TORCHRUN, "--standalone"), arguments=arguments))
    expected = machines.one_result(ddp)
    a, b = machines.pair(command("with_trainer", arguments=arguments), "--method", "allreduce")
    torch.testing.assert_close(machines.one_result(a, b), expected, rtol=0, atol=1e-6)


def test_trainers_stop_early_together_and_a_late_machine_gets_the_best_checkpoint(machines):
    """Only the first evaluation counts as an improvement. The late machine has an earlier run's folder of that name."""
    best = {"load_best_model_at_end": True, "metric_for_best_model": "loss", "greater_is_better": True}
    options = {"arguments": best | {"num_train_epochs": 40}, "early_stopping": [25]}
    with machines.slowly():
        a = machines.join(command("with_trainer", **options), "--machines", "1", *SPARSE)
        machines.until_batches(a, 30)
        b = machines.add()
        shutil.copytree(a.folder / "out/checkpoint-24", earlier := b.folder / "out/checkpoint-24")
        save_file({key: 0 * x for key, x in load_file(earlier / WEIGHTS).items()}, earlier / WEIGHTS)
        state = json.loads((earlier / "trainer_state.json").read_text())
        (earlier / "trainer_state.json").write_text(json.dumps(state | {"best_metric": 9.0}))
        machines.join(command("with_trainer", **options, held_out=2000), *SPARSE, on=b)
        machines.until_batches(b, 4)
    result = machines.one_result(a, b)
    assert result["step"] == 26 * 24
    assert "copies the best checkpoint from machine 0" in b.output
    torch.testing.assert_close(dict(result["weights"]), load_file(a.folder / "out/checkpoint-24" / WEIGHTS))


def test_lightning_stops_early_together_and_a_late_machine_gets_the_best_checkpoint(machines):
    options = {"worse_each_epoch": 1, "patience": 25, "package": "pytorch_lightning", "arguments": {"max_epochs": 40}}
    with machines.slowly():
        a = machines.join(command("with_lightning", **options), "--machines", "1", *SPARSE)
        machines.until_batches(a, 30)
        (earlier := (b := machines.add()).folder / "checkpoints/epoch=0-step=24.ckpt").parent.mkdir()
        torch.save({"state_dict": {"of": "an earlier run"}}, earlier)
        machines.join(command("with_lightning", **options, held_out=2000), *SPARSE, on=b)
        machines.until_batches(b, 4)
    assert machines.one_result(a, b)["step"] == 26 * 24
    assert (a.folder / "checkpoints" / earlier.name).exists()
    assert torch.load(earlier) == {"state_dict": {"of": "an earlier run"}}
    assert "copies the best checkpoint from machine 0" in b.output


def test_a_lightning_machine_that_missed_a_better_score_gets_the_newer_file_of_the_same_name(machines):
    words = command("with_lightning", worse_each_epoch=1, best_epoch=2, filename="best", arguments={"max_epochs": 40})
    with machines.slowly():
        a, b = machines.pair(words, *SPARSE, "--set", "detection_s=3")
        machines.until((b.folder / "checkpoints/best.ckpt").exists)
        b.signal_command(signal.SIGSTOP)
        machines.until_batches(a, 40)
        b.signal_command(signal.SIGCONT)
        machines.until_said(b, "has joined")
        machines.until_batches(b, 4)
    machines.one_result(a, b)
    assert "copies the best checkpoint from machine 0" in b.output
    assert torch.load(b.folder / "checkpoints/best.ckpt", weights_only=False)["epoch"] == 2


def test_a_late_lightning_machine_gets_a_best_checkpoint_that_is_a_folder_of_shards(machines):
    """Both scripts end by loading the best checkpoint, which is that of the first epoch."""
    words = command("with_lightning", is_sharded=True, worse_each_epoch=1, arguments={"max_epochs": 40})
    with machines.slowly():
        a = machines.join(words, "--machines", "1", *SPARSE)
        machines.until_batches(a, 30)
        b = machines.join(words, *SPARSE)
        machines.until_batches(b, 4)
    machines.one_result(a, b)
    assert "LACKS THE BEST" not in a.output + b.output
    assert "copies the best checkpoint from machine 0" in b.output
    assert [len([*each.folder.glob("checkpoints/*/distsgd_rank*")]) for each in (a, b)] == [2, 0]


@pytest.mark.parametrize(("name", "launcher"), [("with_lightning", ()), ("with_accelerate", TORCHRUN)])
def test_a_script_resumes_exactly_from_its_own_folder_of_shards(machines, name, launcher):
    """It saves inside an epoch and inside a round, and resumes under a new name."""
    options = {"is_sharded": True, "epochs": 2, "accumulation": 1, "arguments": {"max_epochs": 2}}
    flags = "--machines", "1", "--method", "diloco", "--set", "period=5"
    machine = machines.join(command(name, launcher, **options, saves_at=7), *flags)
    unbroken = machines.one_result(machine)
    shutil.rmtree(machine.folder / "checkpoints", ignore_errors=True)
    machines.place += "-resumed"
    machines.join(command(name, launcher, **options, resumes=7), *flags, on=machine)
    torch.testing.assert_close(machines.one_result(machine), unbroken, rtol=0, atol=0)
    assert sorted(machine.batches[2 * 24 :]) == sorted(machine.batches[2 * 7 : 2 * 24])
    assert "lacks the method's state" not in machine.output


@pytest.mark.parametrize("is_sharded", [False, True])
def test_accelerate_ignores_the_methods_state_in_a_folder_that_a_run_alone_has_overwritten(machines, is_sharded):
    """Each step takes all samples, so the lost place in the data only changes the rounding."""
    launcher = [*TORCHRUN, "--standalone"] if is_sharded else ()
    options = {"is_sharded": is_sharded, "samples": 8 if is_sharded else 4, "epochs": 12, "accumulation": 1}
    flags = "--machines", "1", "--method", "local_sgd", "--set", "period=4"
    machine = machines.join(command("with_accelerate", launcher, **options, saves_at=4), *flags)
    machines.one_result(machine)
    machine.start(*command("with_accelerate", launcher, **options, saves_at=8, is_alone=True))
    alone = machines.one_result(machine)
    machines.place += "-resumed"
    machines.join(command("with_accelerate", launcher, **options, resumes=8), *flags, on=machine)
    torch.testing.assert_close(machines.one_result(machine)["weights"], alone["weights"])


def test_lightning_resumes_from_a_folder_of_shards_with_fewer_processes(machines):
    """Each step takes all samples, first on two processes and then on one."""
    options = {"is_sharded": True, "samples": 8, "arguments": {"max_epochs": 12}}
    flags = "--machines", "1", "--method", "allreduce"
    machine = machines.join(command("with_lightning", **options, saves_at=4), *flags)
    unbroken = machines.one_result(machine)
    shutil.rmtree(machine.folder / "checkpoints")
    machines.place += "-resumed"
    machines.join(command("with_lightning", **options, shards=1, batch=8, resumes=True), *flags, on=machine)
    torch.testing.assert_close(machines.one_result(machine), unbroken)
    assert len(machine.batches) == 2 * 12 + 8
    assert "has them for another number of processes" in machine.output


def test_lightning_resumes_from_a_folder_of_shards_that_has_only_the_weights_and_moments(machines):
    """Each step takes all samples, so the lost place in the data only changes the rounding."""
    options = {"is_sharded": True, "samples": 8, "arguments": {"max_epochs": 12}}
    flags = "--machines", "1", "--method", "local_sgd", "--set", "period=4"
    machine = machines.join(command("with_lightning", **options, saves_at=4), *flags)
    unbroken = machines.one_result(machine)
    shutil.rmtree(machine.folder / "checkpoints")
    (machine.folder / "own/distsgd_rank1.pt").unlink()
    machines.place += "-resumed"
    machines.join(command("with_lightning", **options, resumes=True), *flags, on=machine)
    torch.testing.assert_close(machines.one_result(machine), unbroken)
    assert len(machine.batches) == 2 * (12 + 8)
    assert "lacks the method's state and the place in the data" in machine.output


@pytest.mark.parametrize("name", ["with_trainer", "with_lightning"])
def test_the_best_checkpoint_is_found_in_the_dated_folder_of_an_earlier_start(machines, name):
    """The first evaluation is the best. A newer folder has another run's checkpoint of the same name."""
    best = {"load_best_model_at_end": True, "metric_for_best_model": "loss", "greater_is_better": True}
    arguments = best | {"num_train_epochs": 12} if name == "with_trainer" else {"max_epochs": 12}
    words = command(name, arguments=arguments, worse_each_epoch=1, has_dated_folder=True)
    with machines.slowly():
        machine = machines.join(words, "--machines", "1")
        machines.until_batches(machine, 60)
        machine.process.send_signal(signal.SIGINT)
        machines.ends(machine)
    [first] = machine.folder.glob("run-*")
    other = shutil.copytree(first, machine.folder / "run-1")
    for each in other.rglob("*.ckpt"):
        torch.save({}, each)
    for each in other.rglob("trainer_state.json"):
        each.write_text('{"best_metric": 9.0}')
        each.parent.touch()
    machines.join(words, "--machines", "1", on=machine)
    result = machines.one_result(machine)
    assert f"copies the best checkpoint from {first}" in machine.output
    if name == "with_trainer":
        torch.testing.assert_close(dict(result["weights"]), load_file(first / "out/checkpoint-24" / WEIGHTS))
    else:
        saved = torch.load(first / "checkpoints/epoch=0-step=24.ckpt", weights_only=False)
        torch.testing.assert_close(result["best"], saved["state_dict"])


def test_a_lightning_machine_on_standby_says_that_its_best_is_the_last_model(machines):
    words = command("with_lightning", arguments={"max_epochs": 4}, worse_each_epoch=1)
    with machines.slowly():
        pair = machines.pair(words, "--batch", "split", "--method", "allreduce", "--set", "cut=false")
        machines.until(lambda: "GETS NO WORK" in machines.outputs)
    assert machines.ends(*pair) == [0, 0], machines.outputs
    stands_by = ["GETS NO WORK" in each.output for each in pair]
    assert sum(stands_by) == 1, machines.outputs
    assert ["final.ckpt, which holds the LAST model" in each.output for each in pair] == stands_by


def test_a_script_of_accelerate_that_counts_its_steps_ends_with_the_others_after_a_crash(machines):
    with machines.slowly():
        a, b = machines.pair(command("with_accelerate", steps=175, epochs=100), *SPARSE)
        machines.until_batches(b, 14)
        b.signal_command()
        machines.until_said(b, "has joined")
    machines.one_result(a, b)
    assert len(a.batches) == 2 * 175


def test_a_trainer_that_resumes_by_itself_returns_even_if_its_loop_was_compiled_anew(machines):
    options = {"copies_loop": True, "arguments": {"num_train_epochs": 40, "save_total_limit": None}}
    with machines.slowly():
        a, b = machines.pair(command("with_trainer", **options, saves_at=7))
        machines.until_batches(b, 9)
        b.power_off()
        machines.join(command("with_trainer", **options, resumes=7), on=b)
        machines.until_said(b, "has joined")
    assert machines.one_result(a, b)["step"] == 480


def test_lightnings_tuner_is_refused_by_name(machines):
    a = machines.join(command("with_lightning", tunes=True), "--machines", "1")
    assert machines.ends(a) == [2]
    assert "run the Tuner once without distsgd" in a.output


def test_a_stream_is_shared_out_and_loses_nothing_to_a_crash(machines):
    arguments = {"max_steps": 300, "eval_strategy": "no", "save_strategy": "no"}
    with machines.slowly():
        a, b = machines.pair(command("with_trainer", streams=True, samples=4000, arguments=arguments), *SPARSE)
        machines.until_batches(b, 8)
        b.signal_command()
        machines.until_said(b, "has joined")
    machines.one_result(a, b)
    seen = Counter(a.samples + b.samples)
    assert {*range(max(seen) - 200)} <= {*seen}
    assert len(seen) > 0.9 * seen.total()


def test_other_data_is_refused_unless_each_machine_has_its_own(machines):
    a = machines.join(command("with_trainer"), "--machines", "2")
    odd = machines.join(command("with_trainer", first=7))
    assert machines.ends(odd) == [2]
    assert "96 samples with the checksum" in odd.output
    assert "--own-data" in odd.output
    a.power_off()
    machines.place += "-own"
    for each, options in ((a, {}), (odd, {"first": 100, "samples": 48})):
        machines.join(command("with_trainer", **options), "--machines", "2", "--own-data", on=each)
    assert machines.one_result(a, odd)["step"] == EPOCHS * 18
    assert ({*a.samples}, {*odd.samples}) == ({*range(96)}, {*range(100, 148)})


def test_trainer_shards_inside_each_machine_with_fsdp2_and_survives_a_crash_and_a_stop(machines):
    words = command("with_trainer", TORCHRUN, shards=True, arguments={"num_train_epochs": 40})
    with machines.slowly():
        a, b = machines.pair(words, *SPARSE)
        machines.until_batches(b, 30)
        b.signal_command()
        machines.until_said(b, "has joined")
        assert machines.type_in("fetch").returncode == machines.type_in("stop").returncode == 0
    assert machines.ends(a, b) == [0, 0]
    for each in (a, b):
        machines.join(words, *SPARSE, on=each)
    weights = machines.one_result(a, b)["weights"]
    assert torch.load(machines.folder / "model.pt")["layers.0.weight"].shape == weights["layers.0.weight"].shape
    assert (a.folder / "out/checkpoint-240/distsgd_rank1.pt").exists()


def test_distribute_takes_elastic_without_the_launcher(machines):
    settings = {"method": "diloco", "period": 6, "elastic": f"tcp://127.0.0.1:{reserved_port()}", "workers": 2}
    a, b = machines.add(), machines.add()
    with machines.slowly():
        for rank, each in enumerate((a, b)):
            each.start(*command("with_trainer", distribute=settings | {"rank": rank}))
        machines.until_batches(b, 8)
        b.power_off()
        b.start(*command("with_trainer", distribute=settings | {"rank": 1}))
        machines.until_said(b, "has joined")
    machines.one_result(a, b)
