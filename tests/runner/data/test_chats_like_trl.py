"""Chats get the tokens and the loss mask that TRL's SFTTrainer gives them, with the templates of real models."""

import re
from importlib.util import find_spec
from pathlib import Path

import pytest
import transformers as hf
from tiny_models import LLAMA, MARKS, chat, offline, tokenizer, write_lines  # noqa: F401

from distsgd.runner.data.text import text

pytestmark = pytest.mark.slow
TEMPLATES = Path(find_spec("trl").origin).with_name("chat_templates")
SHORT, LONG = chat("Hi?", "Hello, <b>you</b>."), chat("Hi?", "Hello.", "And 2+2?", "4", "Sure?", "Yes.\nQuite.")
SAME = "smollm2 qwen2_5 llama3 llama3_1_v2 llama3_2 gemma gemma3 phi3 phi4 phi4_mini gptoss cohere deepseekv3"


def ours_and_trls(records, template, trls_template=None, **settings):
    import datasets
    import trl

    marks = sorted({*re.findall(r"<[|｜][\w▁]+[|｜]>|<\w+_of_\w+>", template or "")} - {*MARKS})
    (own := tokenizer(template, [*MARKS, *marks])).save_pretrained("base")
    write_lines("chats.jsonl", records * 2)
    loss = "all" if settings.get("assistant_only_loss") is False else "answers"
    length = settings.setdefault("max_length", 2000)
    dataset = text(root="chats.jsonl", tokenizer="base", format="chat", length=length, held_out=0.5, loss=loss)
    ours = [(inputs[0].tolist(), labels[0, :-1].tolist()) for inputs, labels in dataset.test_batches(1)]
    own.chat_template = trls_template or template
    trainer = trl.SFTTrainer(
        hf.LlamaForCausalLM(hf.LlamaConfig(**LLAMA | {"vocab_size": len(own)})),
        trl.SFTConfig("out", use_cpu=True, bf16=False, report_to=[], **settings),
        train_dataset=datasets.Dataset.from_list(records),
        processing_class=own,
    )
    return ours, [(row["input_ids"], row["labels"][1:]) for row in trainer.train_dataset]


def template(name):
    return (TEMPLATES / f"{name}.jinja").read_text()


@pytest.mark.parametrize("name", SAME.split())
def test_answers_are_found_in_a_template_that_does_not_mark_them(name):
    records = [{"messages": SHORT}, {"messages": LONG}]
    ours, trls = ours_and_trls(records, template(name), template(f"{name}_training"), assistant_only_loss=True)
    assert ours == trls


@pytest.mark.parametrize("settings", [{}, {"max_length": 160}, {"assistant_only_loss": False}])
def test_a_template_that_marks_its_answers(settings):
    records = [{"messages": [{"role": "system", "content": "Be brief. " * 9}, *each]} for each in (SHORT, LONG)]
    ours, trls = ours_and_trls(records, template("smollm2_training"), **{"assistant_only_loss": True} | settings)
    assert ours == trls


@pytest.mark.parametrize("name", ["qwen3", "llama3_2", "gemma3"])
def test_only_the_completion_of_a_conversation_is_trained(name):
    ours, trls = ours_and_trls([{"prompt": LONG[:-1], "completion": LONG[-1:]}], template(name))
    assert ours == trls


@pytest.mark.parametrize("name", ["mistral_7b_v0_3", "mistral_nemo"])
def test_no_question_is_trained_where_the_template_moves_the_system_prompt(name):
    (own := tokenizer(template(name))).save_pretrained("base")
    write_lines("chats.jsonl", [{"messages": [{"role": "system", "content": "Be brief."}, *LONG]}] * 2)
    [(_, labels)] = text(root="chats.jsonl", tokenizer="base", format="chat", length=999).test_batches(1)
    answers = own.decode(labels[labels != -100]).split("<|im_end|>")[:-1]
    assert [each.strip() for each in answers] == [each["content"] for each in LONG[1::2]]


def test_a_completion_without_a_template():
    ours, trls = ours_and_trls([{"prompt": "The sky is", "completion": " blue."}], None)
    assert ours == trls


def test_tools():
    call = {"type": "function", "function": {"name": "add", "arguments": {"a": 1}}}
    tools = [{"type": "function", "function": {"name": "add", "description": "Adds."}}]
    messages = [*chat("1+0?", ""), {"role": "tool", "content": "1"}, {"role": "assistant", "content": "One."}]
    messages[1]["tool_calls"] = [call]
    records = [{"messages": messages, "tools": tools}]
    ours, trls = ours_and_trls(records, template("qwen2_5"), template("qwen2_5_training"), assistant_only_loss=True)
    assert ours == trls
