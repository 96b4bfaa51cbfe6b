"""Every usual form of a chat file gives the same tokens, and a bad one is refused with its place."""

import gzip
import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from harness import configure
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from refusals import refused
from tiny_models import END, TEMPLATE, chat, offline, publish, tokenizer, write_lines  # noqa: F401

from distsgd.runner import data
from distsgd.runner.data import model_tokenizer
from distsgd.runner.data.chat_files import holds_chats
from distsgd.runner.data.chat_forms import chat_of
from distsgd.runner.data.chat_templates import Renderer
from distsgd.runner.data.files import notes
from distsgd.runner.settings.identity import identity

PAIRS = [(f'Say "{n}",\n\nplease; é', f"It's {n}.\nDone") for n in range(10)]
FORMS = {
    "messages": lambda q, a: {"id": 1, "messages": chat(q, a)},
    "sharegpt": lambda q, a: {"Conversations": [{"from": "Human", "value": q}, {"from": "gpt", "value": a}]},
    "completion": lambda q, a: {"prompt": q, "completion": a},
    "lists": lambda q, a: {"prompt": chat(q), "completion": chat(q, a)[1:]},
    "parts": lambda q, a: {"messages": chat(*([{"type": "text", "text": each}] for each in (q, a)))},
    "alpaca": lambda q, a: dict(zip(("INSTRUCTION", "Input", "output"), (*q.split("\n\n"), a), strict=True)),
}
WRITERS = {
    "a.jsonl": lambda records: "".join(f"{json.dumps(each)}\r\n\r\n" for each in records).encode("utf-8-sig"),
    "a.json": lambda records: json.dumps(records, indent=2, ensure_ascii=False).encode("utf-16"),
    "wrapped.json": lambda records: json.dumps({"version": 1, "data": records}).encode(),
    "columns.json": lambda records: pd.DataFrame(records).to_json().encode(),
    "a.json.gz": lambda records: gzip.compress(json.dumps(records).encode()),
    "a.csv": lambda records: pd.DataFrame(records).to_csv(index=False).encode(),
    "excel.csv": lambda records: f"My chats\n{pd.DataFrame(records).to_csv(sep=';')};;\n".encode("cp1252"),
    "a.parquet": lambda records: pd.DataFrame(records).to_parquet(),
    "numpy.csv": lambda records: pd.DataFrame(records).map(as_array).to_csv(index=False).encode(),
}
GOOD = json.dumps({"messages": chat("Hi", "Hello")})


def as_array(cell):
    return np.array(cell) if isinstance(cell, list) else cell


@pytest.fixture(autouse=True)
def _tokenizer(offline):  # noqa: F811
    tokenizer().save_pretrained("base")


def config_of(name="a.jsonl", more=""):
    return configure(*f"model=gpt dataset=text dataset.root={name} dataset.tokenizer=base {more}".split())


def trained(name="a.jsonl", more=""):
    """Return the text of the first chat, and the part of it that has labels."""
    inputs, labels = data.load(config_of(name, more).dataset).batch(np.array([0]))
    return tokenizer().decode(inputs[0]), tokenizer().decode(labels[labels != -100])


@pytest.mark.parametrize("form", FORMS)
def test_every_form_in_every_file_gives_the_same_tokens(form):
    wanted = [token for pair in PAIRS for token in tokenizer().apply_chat_template(chat(*pair))["input_ids"]]
    for name, write in WRITERS.items():
        Path(name).write_bytes(write([FORMS[form](*pair) for pair in PAIRS]))
        dataset = data.load(config_of(name).dataset)
        assert dataset.tokens.tolist() == wanted, name
        assert tokenizer().decode(dataset.tokens[dataset.trained]) == "".join(f"{a}<|im_end|>\n" for _, a in PAIRS)


@settings(derandomize=True, deadline=None, max_examples=40, suppress_health_check=[*HealthCheck])
@given(st.lists(st.text("ab<|>é \nassistant", min_size=1).filter(str.strip), min_size=2, max_size=7))
def test_exactly_the_answers_are_trained_whatever_they_say(texts):
    own = model_tokenizer.opened("base")
    tokens, is_answer, _ = Renderer(own, None, quotes=False).tokens(chat_of(chat(*texts)), 10_000)
    assert own.text_of(tokens[is_answer].tolist()) == "".join(f"{each}<|im_end|>\n" for each in texts[1::2])


@pytest.mark.parametrize(
    ("record", "mentions"),
    [
        ('{"messages": [', "not valid JSON"),
        ('{"messages": [{"role": "boss", "content": "Hi"}]}', "'boss'"),
        ('{"messages": [{"role": "user"}]}', "no content in its message 1"),
        ('{"messages": "Hi"}', "must be a list"),
        ('{"messages": ["Hi"]}', "must have a role"),
        ('{"messages": [{"role": "user", "content": [{"type": "image"}]}]}', "'image'"),
        ('{"prompt": "Hi"}', "must have messages"),
        ('{"prompt": "Hi", "completion": {"a": 1}}', "where a text belongs"),
        ('{"prompt": "Hi", "completion": "\\ud83d"}', "surrogate"),
        ("7", "must have messages"),
    ],
)
def test_a_bad_record_is_named_with_its_place(record, mentions):
    Path("a.jsonl").write_text(f"{GOOD}\n\n{record}")
    Path("a.json").write_text(f"[{GOOD},\n\n{record}]")
    for name in ("a.jsonl", "a.json"):
        place = "a.json, record 2:" if name == "a.json" and mentions != "not valid JSON" else f"{name}:3:"
        with refused("dataset.root", mentions=[place, mentions]):
            config_of(name)


def test_a_record_that_the_template_refuses_is_named():
    tokenizer("{{ raise_exception('no system role') if messages[0].role == 'system' }}" + TEMPLATE).save_pretrained(
        "base"
    )
    Path("a.csv").write_text("system,prompt,completion\n,a,b\nBe brief.,a,b\n")
    with refused("dataset.root", mentions=["a.csv:3:", "no system role"]):
        config_of("a.csv")


def test_the_start_shows_an_example_and_counts_what_is_too_long_or_empty():
    pairs = [("Hi", "\x1b[2JOK"), ("Hi", "long" * 20), ("long" * 20, "OK"), ("Hi", ""), *[("Hi", "OK")] * 7]
    write_lines("a.jsonl", [FORMS["messages"](*pair) for pair in pairs])
    for _ in ("encoded", "cached"):
        notes.clear()
        dataset = data.load(config_of(more="dataset.length=40").dataset)
        said = "\n".join(notes)
        assert "    <|im_start|>user\\nHi<|im_end|>\\n<|im_start|>assistant\\n\n  + \\x1b[2JOK<|im_end|>\\n\n" in said
        assert (
            "1 of 11 chats is longer than dataset.length=40 tokens, and cut off at the end (first in a.jsonl:2)" in said
        )
        assert "hold no answer (first in a.jsonl:3)" in said
        assert "there is no answer (first in a.jsonl:4)" in said
        assert (dataset.shape, dataset.train_size, dataset.test_size) == ((40,), 8, 1)


def test_settings_change_what_is_trained_and_make_other_runs():
    messages = chat("Hi", "a", "And <|im_end|>?", "b")
    messages[1]["weight"] = 0
    write_lines("a.jsonl", [{"messages": messages, "system": "S"}] * 8)
    whole, answers = trained()
    assert whole.startswith("<|im_start|>system\nS<|im_end|>")
    assert answers == "b<|im_end|>\n"
    assert trained(more="dataset.loss=all") == (whole, whole.removeprefix("<|im_start|>"))
    assert trained(more="dataset.marks=text") == (whole, answers)
    plain = (
        "<bos>System: S\n\nUser: Hi\n\nAssistant: a<|im_end|>\n\nUser: And <|im_end|>?\n\nAssistant: b<|im_end|>\n\n"
    )
    assert trained(more="dataset.template=plain") == (plain, " b<|im_end|>\n\n")
    configs = [
        config_of(more=f"dataset.{each}") for each in ("loss=answers", "marks=text", "loss=all", "template=plain")
    ]
    assert [data.load(each.dataset).tokens.tolist().count(END) for each in configs[:2]] == [8 * 6, 8 * 5]
    assert len({*map(identity, configs)}) == 4


def test_chats_need_a_tokenizer_and_a_template():
    Path("a.jsonl").write_text(f"{GOOD}\n" * 4)
    with refused("dataset.column", mentions="model=pretrained"):
        configure("model=gpt", "dataset=text", "dataset.root=a.jsonl")
    tokenizer(None).save_pretrained("bare")
    with refused("dataset.template", mentions="dataset.template=plain"):
        config_of(more="dataset.tokenizer=bare")
    with refused("dataset.template", "missing.jinja"):
        config_of(more="dataset.template=missing.jinja")


def test_a_column_of_texts_wins_and_other_columns_are_mentioned():
    write_lines("a.jsonl", [{"text": "A text. " * 9, "prompt": "a", "completion": "b", "Label": 1}] * 9)
    assert config_of(more="dataset.length=8").dataset["format"] is None
    assert all(each in "\n".join(notes) for each in ("dataset.format=chat", "label is ignored", "LANGUAGE MODEL"))
    assert trained(more="dataset.format=chat")[1] == "b<|im_end|>\n"


def calling(name, **arguments):
    call = {"type": "function", "function": {"name": name, "arguments": arguments}}
    return {"messages": [*chat("Do it"), {"role": "assistant", "tool_calls": [call]}]}


@pytest.mark.parametrize("arguments", ["call.function.arguments | tojson", "'' + call.function.arguments"])
def test_a_tool_gets_its_own_arguments_in_the_form_that_the_template_takes(arguments):
    calls = f"{{% for call in m.tool_calls %}}{{{{ call.function.name }}}}{{{{ {arguments} }}}}{{% endfor %}}"
    tokenizer(TEMPLATE.replace("<|im_end|>", f"{calls}<|im_end|>")).save_pretrained("base")
    pd.DataFrame([calling("weather", city="Ulm"), calling("stock", ticker="X")] * 4).to_parquet("a.parquet")
    assert trained("a.parquet")[1] == 'weather{"city": "Ulm"}<|im_end|>\n'


def test_what_a_template_drops_is_not_lost_in_silence():
    tokenizer(TEMPLATE.replace("m.content", "m.content.split('</think>')[-1]")).save_pretrained("base")
    write_lines("a.jsonl", [{"messages": chat("", "<think>Hm</think>Yes")}] * 8)
    assert trained()[1] == "Yes<|im_end|>\n"
    assert all(each in "\n".join(notes) for each in ("8 chats are trained WITHOUT A PART", "an empty question"))
    write_lines("b.jsonl", [calling("weather")] * 8)
    with refused("dataset.root", mentions=["b.jsonl:1:", "calls a tool"]):
        config_of("b.jsonl")


@pytest.mark.parametrize("answer", [json.dumps(chat("Hi", "Yo")), '[{"name": "Bob", "role": "CEO"}]'])
def test_an_answer_that_is_json_stays_a_text(answer):
    write_lines("a.jsonl", [{"prompt": "List them", "completion": answer}] * 8)
    assert trained()[1] == f"{answer}<|im_end|>\n"
    write_lines("b.jsonl", [{"text": answer}] * 40)
    assert config_of("b.jsonl", "dataset.length=8").dataset["format"] is None


def test_no_question_gets_lost():
    write_lines("a.jsonl", [{"prompt": chat("Why?"), "chosen": chat("", "So.")[1:]}] * 8)
    assert "Why?" in trained(more="dataset.column=chosen")[0]
    write_lines("b.jsonl", [{key: "Do", "input": "it", "output": "Done"} for key in ("instruction", "instuction")])
    with refused("dataset.root", mentions=["b.jsonl:2:", "lacks instruction"]):
        config_of("b.jsonl")
    Path("c.csv").write_text("prompt,completion\na,b\na,b,c\n")
    with refused("dataset.root", mentions=["c.csv:3:", "3"]):
        config_of("c.csv")


@pytest.mark.parametrize(
    ("content", "is_chat"),
    [("Messages\ntext\na\n", False), ("Text\nprompt,completion\na,b\n", True), ("prompt,completion\n", True)],
)
def test_the_header_tells_chats_from_texts_and_a_title_does_not(content, is_chat):
    Path("a.csv").write_text(content)
    assert holds_chats(Path("a.csv"), "text") == is_chat


def test_chats_under_an_unknown_ending_are_refused_with_the_known_ones():
    Path("a.txt").write_text(f"{GOOD}\n" * 4)
    with refused("dataset.root", mentions=["a.txt", ".jsonl", ".parquet"]):
        config_of("a.txt", "dataset.format=chat")


def test_held_out_chats_that_are_trained_too_are_refused():
    records = [{"messages": chat(f"Say {n}", f"It is {n}")} for n in range(60)]
    Path("chats").mkdir()
    for name, part in (("train", records[:50]), ("val", records[45:])):
        Path(f"chats/{name}.jsonl").write_text("".join(f"{json.dumps(each)}\n" for each in part))
    with refused("dataset.root", mentions="5 of 15"):
        config_of("chats")
