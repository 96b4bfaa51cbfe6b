"""The command line as it is composed: order, ranges, and errors in words for people."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from distsgd.runner.config import AT_LEAST, CHOICES, select
from distsgd.runner.configuration.compose import FLAGS_WITH_VALUE, compose, in_hydras_order
from distsgd.runner.errors import ConfigError

overrides = st.sampled_from(["nodes=4", "seed=0,1", "+a=b", "algorithm=sgp", "x=--cfg"])
flags = st.sampled_from([["-m"], ["--multirun"], ["--help"], ["--config-dir=d"]]) | st.tuples(
    st.sampled_from(sorted(FLAGS_WITH_VALUE)), st.sampled_from(["job", "d", "nodes=4"])
).map(list)


@settings(deadline=None)
@given(st.lists(st.builds(lambda override: [override], overrides) | flags))
def test_overrides_go_before_flags_in_the_order_they_were_typed(pieces):
    typed = [argument for piece in pieces for argument in piece]
    first = [piece[0] for piece in pieces if not piece[0].startswith("-")]
    then = [argument for piece in pieces if piece[0].startswith("-") for argument in piece]
    assert in_hydras_order(typed) == first + then
    assert in_hydras_order(first + then) == first + then


def test_overrides_may_stand_on_both_sides_of_a_flag(tmp_path):
    (tmp_path / "model").mkdir()
    (tmp_path / "model" / "mine.yaml").write_text("_target_: models.mlp\nhidden: [3]\n")
    cells = compose(["seed=0,1", "-m", "nodes=2", "--config-dir", str(tmp_path), "model=mine"])
    assert [config["seed"] for config, _ in cells] == [0, 1]
    assert all(config["nodes"] == 2 and config["model"]["hidden"] == [3] for config, _ in cells)
    assert [typed for _, typed in cells] == [[f"seed={seed}", "nodes=2", "model=mine"] for seed in (0, 1)]


@pytest.mark.parametrize("text", ["", "epochs: 1\n", "title: A study\nsource: none\nvirtual: [algorithm=sgp]\n"])
def test_a_preset_that_sets_nothing_is_told_what_it_must_begin_with(text, tmp_path):
    (tmp_path / "experiment").mkdir()
    (tmp_path / "experiment" / "mine.yaml").write_text(text)
    with pytest.raises(ConfigError, match=r"^experiment=mine: .* must begin with the line `# @package _global_`"):
        compose(["experiment=mine", "--config-dir", str(tmp_path)])


@pytest.mark.parametrize("key", ["lr", "optimizer.lr"])
def test_a_key_of_a_preset_that_stands_elsewhere_is_told_where(key, tmp_path):
    (tmp_path / "experiment").mkdir()
    (tmp_path / "experiment" / "mine.yaml").write_text(f"# @package _global_\n{key}: 0.1\n")
    with pytest.raises(ConfigError, match=rf"^{key}: .* write `optimizer:` and below it, indented, `lr:`$"):
        compose(["experiment=mine", "--config-dir", str(tmp_path)])


@pytest.mark.parametrize(
    ("typed", "told"),
    [
        ("model=mynet.MyNet", r"code of your own is model\._target_=mynet\.MyNet$"),
        ("results_dir='out/${algorithm}'", r"each method's runs have one of their own below it$"),
    ],
)
def test_what_cannot_be_a_name_is_told_with_what_to_type(typed, told):
    with pytest.raises(ConfigError, match=told):
        compose([typed])


def test_a_sweep_is_every_combination_with_the_last_key_fastest():
    cells = compose(["-m", "algorithm=allreduce,sgp", "nodes=2,4", "seed=0"])
    found = [(config["choices"]["algorithm"], config["nodes"], config["choices"]["topology"]) for config, _ in cells]
    assert found == [
        *(("allreduce", 2, "none"), ("allreduce", 4, "none")),
        *(("sgp", 2, "one_peer_exponential"), ("sgp", 4, "one_peer_exponential")),
    ]


def test_composed_is_plain_with_the_choices_of_our_own_groups():
    [(config, typed)] = compose(["algorithm=sgp", "topology=ring", "model.hidden=[8,8]"])
    assert config["choices"]["algorithm"] == "sgp"
    assert config["choices"]["topology"] == "ring"
    assert not any(group.startswith("hydra") for group in config["choices"])
    assert type(config["model"]["hidden"]) is list
    assert typed == ["algorithm=sgp", "topology=ring", "model.hidden=[8,8]"]
    assert select(config, "evaluation.every") == 1
    assert select(config, "evaluation.no.such") is None


OPTION_OF = {  # keys that only some option of their group has
    "launcher.threads": ["launcher=simulated"],
    "launcher.at_once": ["launcher=simulated"],
    "cluster.gpus_per_node": ["cluster=10gbe"],
    "problem.train_samples": ["problem=none"],
}


@pytest.mark.parametrize(("key", "least"), AT_LEAST.items())
def test_ranges(key, least):
    option = OPTION_OF.get(key, [])
    [(config, _)] = compose([*option, f"{key}={least}"])
    assert select(config, key) == least
    with pytest.raises(ConfigError, match=rf"^{key}={least - 1}: must be a whole number, {least} or more$"):
        compose([*option, f"{key}={least - 1}"])


@pytest.mark.parametrize("key", CHOICES)
def test_choices(key):
    with pytest.raises(ConfigError, match=rf"^{key}=nonsense: must be one of \w+, \w+"):
        compose(["algorithm=async_sgd", f"{key}=nonsense"])


@pytest.mark.parametrize("value", ["0", "-0.1", "true", "fast", "1e9", "nan", "inf", "[0.1]"])
@pytest.mark.parametrize("key", ["lr", "reference_lr"])
def test_learning_rates_are_positive_numbers(key, value):
    with pytest.raises(ConfigError, match=rf"^optimizer\.{key}=.+: must be a positive number$"):
        compose([f"optimizer.{key}={value}"])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (
            ["algorithm=spg"],
            r"^algorithm=spg: there is no such algorithm; did you mean sgp or osgp or lsgd\? known: adpsgd, allreduce",
        ),
        (
            ["algorithm=conf/algorithm/late.yaml"],
            r"^algorithm=conf/algorithm/late\.yaml: an option is its file's name, without folder and ending; write "
            r"algorithm=late --config-dir conf for conf/algorithm/late\.yaml$",
        ),
        (["model=my/net"], r"^model=my/net: .*; write model=net --config-dir DIR for DIR/model/net\.yaml$"),
        (["dataset=digit"], r"^dataset=digit: .* did you mean digits\? known: .*imagenet"),
        (["topology=rin"], r"^topology=rin: .* did you mean ring"),
        (["model=resnet19"], r"^model=resnet19: .* did you mean resnet18"),
        (["experiment=dmeo"], r"^experiment=dmeo: there is no such experiment; did you mean demo"),
        (
            ["launcher=simulated", "cluster.bandwidth=1e8"],
            r"^cluster\.bandwidth: .*; did you mean cluster\.inter\.bandwidth or cluster\.intra\.bandwidth\?$",
        ),
        (["cluster.inter.bandwidth=1e9"], r"^cluster\.inter: is for a virtual cluster; add launcher=simulated$"),
        (
            ["launcher=simulated", "failures.plan={node: 1, dies_at_s: 1}"],
            r"^failures\.plan=\{node: 1, dies_at_s: 1\}: must be a list; write 'failures\.plan=\[\{node: 1,.*\}\]'$",
        ),
        (["algorithm.topology=ring"], r"^algorithm\.topology: topology is a setting beside algorithm; write topology="),
        (["nods=3"], r"^nods: there is no such key; did you mean nodes"),
        (
            ["evaluation.evry=1"],
            r"^evaluation\.evry: there is no such key; did you mean every or every_steps\? known: batch_norm, ",
        ),
        (["optimizer.momentun=0"], r"^optimizer\.momentun: there is no such key; did you mean momentum"),
        (["algorithm.overlap=1"], r"^algorithm\.overlap: there is no such key; .*known: _target_, worker$"),
        (
            ["-m", "algorithm=diloco,sparta", "algorithm.period=20"],
            r"^algorithm\.period: there is no such key of algorithm=sparta; .*known: _target_, share, worker$",
        ),
        (["nodes=many"], "^nodes=many: must be a whole number"),
        (["epochs=2.5"], r"^epochs=2\.5: must be a whole number"),
        (["-m", "seed=0-2"], r"^seed=0-2: must be a whole number; several are typed -m key=0,1,2 or key=range\(0,3\)"),
        (["nodes=null"], r"^nodes=null: .*not Optional"),
        (["rerun=perhaps"], "^rerun=perhaps: must be true or false"),
        (["evaluation.every=often"], r"^evaluation\.every=often: must be a positive number"),
        (["evaluation=3"], r"^evaluation=3: "),
        (["nodes"], r"^nodes: cannot be read; write key=value"),
        (["results_dir=~/x"], r"^results_dir=~/x: cannot be read; .* quotes, as key=\"'~/a b'\""),
        (["algorithm=sgp,dpsgd"], r"^algorithm=sgp,dpsgd: several values are a sweep, which needs -m"),
        (["seed=0,1"], r"^seed=0,1: several values are a sweep, which needs -m; a list is written key=\[a,b\]"),
        (["seed=1", "optimizer=3"], r"^optimizer=3: must be the name of an option"),
        (["~optimizer.nesterov"], r"^~optimizer\.nesterov: a key cannot be taken out; set it to the value"),
        (["-m", "seed=0,1", "nodes=2,none"], "^nodes=2,none: must be a whole number"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_a_mistake_is_named_with_what_is_allowed(arguments, message):
    with pytest.raises(ConfigError, match=message) as caught:
        compose(arguments)
    assert len(str(caught.value).splitlines()) == 1


@pytest.mark.parametrize(
    ("file", "remedy"),
    [
        ("experiment/mine.yaml.txt", r"call it .*/experiment/mine\.yaml"),
        ("experiment/mine", r"call it .*/experiment/mine\.yaml"),
        ("mine.yaml", r"call it .*/experiment/mine\.yaml"),
    ],
)
def test_a_preset_that_lies_elsewhere_or_is_called_otherwise_is_found(file, remedy, tmp_path):
    (tmp_path / "experiment").mkdir()
    (tmp_path / file).write_text("# @package _global_\nnodes: 4\n")
    with pytest.raises(ConfigError, match=rf"^experiment=mine: .*, but there is {tmp_path / file}; {remedy}$"):
        compose(["experiment=mine", "--config-dir", str(tmp_path)])


def test_the_folder_of_presets_itself_is_no_folder_of_options(tmp_path):
    (tmp_path / "experiment").mkdir()
    (tmp_path / "experiment/mine.yaml").write_text("# @package _global_\nnodes: 4\n")
    with pytest.raises(ConfigError, match=rf"experiment/mine\.yaml; write --config-dir {tmp_path}$"):
        compose(["experiment=mine", "--config-dir", str(tmp_path / "experiment")])


def test_a_folder_is_no_dataset_but_its_root(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "pics").mkdir()
    with pytest.raises(ConfigError, match=r"^dataset=pics: .* is typed dataset=imagenet dataset\.root=pics$"):
        compose(["dataset=pics"])


def test_a_mistake_leaves_nothing_behind(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for arguments in (["algorithm=spg"], ["-m", "seed=0,1", "nodes=x"], ["nodes=2"], ["-m", "seed=0,1"]):
        try:
            compose(arguments)
        except ConfigError:
            continue
    assert list(tmp_path.iterdir()) == []


def test_a_file_in_place_of_an_option_gets_advice_that_works(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.txt").write_text("words")
    with pytest.raises(ConfigError, match=r"dataset=text dataset\.root=a\.txt"):
        compose(["dataset=a.txt"])
    with pytest.raises(ConfigError, match=r"algorithm\._target_=mine\.NAME"):
        compose(["algorithm=mine.py"])
