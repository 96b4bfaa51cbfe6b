"""`distsgd fetch` gives what people load, whenever they ask, and `stop` leaves a checkpoint of Trainer's own."""

import json
import re
import shutil
import signal
import sys
from functools import partial

import peft
import pytest
import torch
import transformers
from joined_machines import DISTSGD, SCRIPTS, TORCHRUN, VARIABLES, script
from safetensors.torch import load_file
from torch import nn
from transformers import AutoConfig, AutoModelForCausalLM

from distsgd.cli import fetching
from distsgd.cli.main import main
from distsgd.cli.model_files import Model, Output
from distsgd.errors import ConfigError
from distsgd.integrations.elastic.team import own_folder
from distsgd.own_loop.elastic.trainings import entries_of, named_weights
from distsgd.own_loop.script.flat_model import FlatModel
from distsgd.own_loop.storage import pretrained

LOCAL = "--method", "local_sgd", "--set", "period=7"
TOKENS = torch.arange(6)[None]
LORA = partial(peft.LoraConfig, task_type="CAUSAL_LM", target_modules=["q_proj"], init_lora_weights=False)
CATCHING = f"""
import sys
sys.path.insert(0, {str(SCRIPTS)!r})
try:
    exec(open({str(SCRIPTS / "with_accelerate.py")!r}).read())
except (KeyboardInterrupt, SystemExit):
    save_result(model)
list(held_out)
accelerator.end_training()
print("was interrupted")
"""
assert_equal = partial(torch.testing.assert_close, rtol=0, atol=0)


def with_machines(test):
    return pytest.mark.multiproc(pytest.mark.slow(test))


def tiny(kind="llama", **more):
    sizes = {"vocab_size": 32, "hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    config = AutoConfig.for_model(kind, num_attention_heads=2, num_key_value_heads=2, **sizes, **more)
    return AutoModelForCausalLM.from_config(config).eval()


@torch.no_grad()
def as_final(model):
    flat = FlatModel(model, {name: each for name, each in model.named_parameters() if each.requires_grad}, set())
    weights = named_weights({"weights": (flat.read(), flat.statistics()), "entries": entries_of(flat)})
    return Model(weights, "", False, pretrained.described(flat))


def assert_same_files(ours, theirs):
    assert {each.name for each in ours.iterdir()} == {each.name for each in theirs.iterdir()} - {"README.md"}
    for file in ours.glob("*.safetensors"):
        assert_equal(load_file(file), load_file(theirs / file.name))
    for file in ours.glob("*.json"):
        assert json.loads(file.read_text()) == json.loads((theirs / file.name).read_text())


@pytest.fixture
def fetch(machines, monkeypatch, capsys):
    """Type the command in a machine's folder, and return what it says."""
    monkeypatch.setenv("DISTSGD_SECRET", VARIABLES["DISTSGD_SECRET"])

    def fetch(machine, output, code=0):
        monkeypatch.chdir(machine.folder)
        with pytest.raises(SystemExit) as end:
            main(["fetch", machines.place, "-o", output])
        said = "".join(capsys.readouterr())
        assert end.value.code == code, said + machines.outputs
        return said

    return fetch


def step_in(said):
    return int(re.search(r"of step (\d+)", said)[1])


@pytest.mark.parametrize(("name", "load"), [("a.pt", torch.load), ("a", torch.load), ("a.safetensors", load_file)])
def test_a_file_has_tied_weights_and_buffers_under_each_name(tmp_path, name, load):
    model = nn.Sequential(nn.Embedding(4, 4), norm := nn.BatchNorm1d(4), norm, nn.Linear(4, 4))
    model[3].weight = model[0].weight
    Output(tmp_path / name).write(as_final(model))
    assert_equal(load(tmp_path / name), model.state_dict())


@pytest.mark.parametrize("is_tied", [False, True])
@pytest.mark.parametrize("kind", ["llama", "gpt_neox", "mixtral"])
def test_a_folder_is_that_of_save_pretrained_also_for_a_wrapped_and_partly_frozen_model(tmp_path, kind, is_tied):
    model = tiny(kind, tie_word_embeddings=is_tied)
    model.get_input_embeddings().requires_grad_(False)
    Output(f"{tmp_path}/ours/").write(as_final(nn.ModuleDict({"inner": model})))
    model.save_pretrained(tmp_path / "theirs", save_original_format=kind != "mixtral")
    assert_same_files(tmp_path / "ours", tmp_path / "theirs")
    assert_equal(AutoModelForCausalLM.from_pretrained(tmp_path / "ours").state_dict(), model.state_dict())


@pytest.mark.filterwarnings("ignore:Setting `save_embedding_layers`")
@pytest.mark.parametrize(
    ("config", "tokens"),
    [
        (LORA(), 32),
        (LORA(), 40),
        (LORA(use_dora=True, modules_to_save=["lm_head"], task_type=None), 32),
        (peft.PromptEncoderConfig(task_type="CAUSAL_LM", num_virtual_tokens=2, encoder_hidden_size=4), 32),
    ],
)
def test_an_adapter_is_that_of_save_pretrained(tmp_path, config, tokens):
    def base():
        model = AutoModelForCausalLM.from_pretrained(tmp_path / "base")
        model.resize_token_embeddings(tokens, mean_resizing=False)
        return model

    tiny().save_pretrained(tmp_path / "base")
    model = peft.get_peft_model(base(), config).eval()
    Output(f"{tmp_path}/ours/").write(as_final(model))
    model.save_pretrained(tmp_path / "theirs")
    assert_same_files(tmp_path / "ours", tmp_path / "theirs")
    loaded = peft.PeftModel.from_pretrained(base(), tmp_path / "ours")
    torch.testing.assert_close(loaded(TOKENS).logits, model(TOKENS).logits)


def test_an_adapter_that_transformers_has_added_is_loaded_with_its_base(tmp_path):
    tiny().save_pretrained(tmp_path / "base")
    model = AutoModelForCausalLM.from_pretrained(tmp_path / "base")
    model.add_adapter(LORA())
    Output(f"{tmp_path}/ours/").write(as_final(model))
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path / "ours")
    torch.testing.assert_close(loaded(TOKENS).logits, model(TOKENS).logits)


def test_a_folder_that_would_lack_weights_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(pretrained, "MOST_FROZEN_BYTES", 0)
    frozen = tiny()
    frozen.lm_head.requires_grad_(False)
    with_head = nn.Sequential(tiny(), nn.Linear(2, 2))
    for model, text in (frozen, "frozen weights, such as lm_head"), (with_head, "1.weight"), (nn.Linear(2, 2), "PEFT"):
        with pytest.raises(ConfigError, match=f"--output.*{text}.*model.safetensors"):
            Output(f"{tmp_path}/ours/").write(as_final(model))
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("name", ["../config.json", "{}/config.json", "a/../../config.json", "modeling.py"])
def test_the_files_of_another_machine_stay_inside_the_folder(tmp_path, name):
    texts = {"config.json": "{}", name.format(tmp_path): "{}"}
    with pytest.raises(ConfigError, match="does not belong"):
        Output(f"{tmp_path}/ours/").write(Model({}, "", False, {"texts": texts, "keys": {}}))
    assert not [*tmp_path.iterdir()]


def test_the_first_machine_that_claims_an_output_folder_keeps_it(tmp_path):
    assert (own_folder(tmp_path, "run", 0, claims=False), [*tmp_path.iterdir()]) == (tmp_path, [])
    folders = [own_folder(tmp_path, "run", rank, claims=True) for rank in (1, 0, 1)]
    assert folders == [tmp_path, tmp_path / "machine-0", tmp_path]


@with_machines
def test_trainer_is_fetched_at_any_time_and_resumes_from_a_stop_with_or_without_distsgd(machines, fetch):
    def opened(folder):
        return transformers.GPT2LMHeadModel.from_pretrained(folder).state_dict()

    with machines.slowly():
        a, b = machines.pair(script("language_model"), *LOCAL, "--own-data")
        (b.folder / "full").touch()
        machines.until_batches(a, 2)
        fetch(a, "early/")
        assert "use --output NAME/" in fetch(a, "early.safetensors")
        assert machines.type_in("stop").returncode == 0
    machines.ends(a, b)
    assert "COULD NOT WRITE Trainer's" in b.output
    assert not [*(b.folder / "out").iterdir()]
    step = step_in(said := fetch(b, "stopped/"))
    assert (step, "NEWEST" in said, "MAY" in said) == (len(a.batches), False, False)
    assert_equal(opened(b.folder / "stopped"), opened(a.folder / f"out/checkpoint-{step}"))

    plain = machines.add()
    shutil.copytree(a.folder / "out", plain.folder / "out")
    plain.start(*script("language_model"))
    machines.join(script("language_model"), *LOCAL, "--own-data", on=a)
    machines.join(script("language_model", '{"samples": 80}'), *LOCAL, "--own-data", on=b)
    weights = machines.one_result(a, b)["weights"]
    machines.one_result(plain)
    assert plain.samples == [*range(step + 1, 151)]
    assert a.samples == b.samples == [*range(1, 151)]
    assert re.search("the data has changed from 96.* to 80", b.output)
    assert "has changed" not in a.output
    assert "final model, of step 150" in fetch(b, "final/")
    assert_equal(opened(b.folder / "final"), weights)
    assert_equal(opened(a.folder / "early")["transformer.wpe.weight"], weights["transformer.wpe.weight"])
    assert "--folder .distsgd has no model" in fetch(plain, "none.pt", code=1)


@with_machines
def test_a_stop_of_two_processes_keeps_the_best_checkpoint(machines, fetch):
    arguments = {"eval_strategy": "steps", "eval_steps": 1, "save_strategy": "steps", "save_steps": 1}
    arguments |= {"save_total_limit": 1, "save_only_model": True}
    arguments |= {"metric_for_best_model": "loss", "greater_is_better": True}
    words = script("language_model", json.dumps({"arguments": arguments}), launcher=TORCHRUN)
    with machines.slowly():
        a = machines.join(words, "--machines", "1", *LOCAL)
        machines.until_batches(a, 8)
        fetch(a, "early/")
        assert machines.type_in("stop").returncode == 0
    machines.ends(a)
    last = a.folder / f"out/checkpoint-{a.samples[-1]}"
    assert {"optimizer.pt", "rng_state_1.pth"} <= {each.name for each in last.iterdir()}, a.output
    best = json.loads((last / "trainer_state.json").read_text())["best_model_checkpoint"]
    assert (a.folder / best / "model.safetensors").exists()


@with_machines
def test_after_ctrl_c_fetch_gives_the_last_step_and_says_that_another_machine_went_on(machines, fetch):
    machines.place = str(machines.folder / "place")
    flags = "--method", "allreduce"
    words = [sys.executable, "-c", CATCHING]
    with machines.slowly():
        a, b = machines.pair(words, *flags)
        machines.until_batches(b, 4)
        b.process.send_signal(signal.SIGINT)
        machines.ends(b)
        machines.until_batches(a, 4)
        a.signal_command(signal.SIGINT)
        machines.until_said(a, "was interrupted")
        a.process.send_signal(signal.SIGINT)
    machines.ends(a)
    assert "has finished" not in a.output + b.output
    assert not [*machines.folder.rglob("final.pt")]
    assert "NOT THE NEWEST: machine 0 has reached" in fetch(b, "model.pt")
    assert "NEWEST" not in fetch(a, "model.pt")
    for each in (a, b):
        trained = {key: value for key, value in each.result["weights"].items() if "frozen" not in key}
        assert_equal(torch.load(each.folder / "model.pt"), trained)


@pytest.mark.parametrize("before", ["starting", "restarting", "waiting"])
@pytest.mark.parametrize("has_begun", [False, True])
def test_fetch_looks_again_if_a_record_may_lag_behind_the_first_steps(monkeypatch, before, has_begun):
    states = iter([before, "training" if has_begun else before])
    monkeypatch.setattr(fetching.status, "machines", lambda _: [{"state": next(states), "restarts": 0}])
    monkeypatch.setattr(fetching.seats, "BEAT_S", 0)
    assert fetching._is_training(None) == has_begun


@with_machines
def test_a_sharded_model_is_fetched_whole_after_a_stop(machines, fetch):
    options = {"shards": True, "arguments": {"save_strategy": "no"}}
    with machines.slowly():
        a = machines.join(script("with_trainer", json.dumps(options), launcher=TORCHRUN), "--machines", "1", *LOCAL)
        machines.until_batches(a, 6)
        fetch(a, "early.pt")
        assert machines.type_in("stop").returncode == 0
    machines.ends(a)
    step = step_in(fetch(a, "model.pt"))
    saved = load_file(a.folder / f"out/checkpoint-{step}/model.safetensors")
    assert_equal(torch.load(a.folder / "model.pt"), {key: saved[key] for key in saved if "frozen" not in key})
    assert torch.load(a.folder / "early.pt")["layers.0.weight"].shape == (32, 8)


@with_machines
def test_a_server_that_outlives_the_training_gives_the_best_model_as_a_folder(machines, fetch):
    server = machines.add()
    server.start(*DISTSGD, "serve", machines.place.split("/")[2])
    machines.until_said(server, "can meet")
    arguments = {"max_steps": 24, "eval_strategy": "epoch", "save_strategy": "epoch"}
    arguments |= {"load_best_model_at_end": True, "greater_is_better": True}
    a = machines.join(script("language_model", json.dumps({"arguments": arguments})), "--machines", "1", *LOCAL)
    machines.one_result(a)
    fetch(server, "final/")
    assert_equal(
        *(load_file(each / "model.safetensors") for each in (server.folder / "final", a.folder / "out/checkpoint-12"))
    )


@with_machines
def test_a_lone_machine_under_lightning_is_fetched_after_ctrl_c(machines, fetch):
    with machines.slowly():
        a = machines.join(script("with_lightning"), "--machines", "1", *LOCAL)
        machines.until_batches(a, 8)
        a.process.send_signal(signal.SIGINT)
        machines.ends(a)
    said = fetch(a, "model.safetensors")
    assert (step_in(said), "MAY" in said, "has finished" in a.output) == (len(a.batches), False, False)
