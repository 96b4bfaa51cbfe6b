"""Learnt and given tokenizers, and the cache of encoded texts."""

import errno
import random
import re
import signal
import threading

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused
from tokenizers import Tokenizer, models, normalizers, pre_tokenizers, trainers

from distsgd.runner.data import byte_pairs
from distsgd.runner.data.files import notes
from distsgd.runner.data.fingerprint import of_content
from distsgd.runner.errors import DataError

PROSE = "It's 12 o'clock,  and all is well.\n\n  The night is long; 夜は長い。 "


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("DISTSGD_CACHE", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    notes.clear()
    yield tmp_path / "cache/tokens"
    notes.clear()


def encoded(texts, vocabulary=None, tokenizer=None):
    train, _, about = byte_pairs.tokens(lambda: (texts, ["a"]), texts, vocabulary, tokenizer)
    return np.concatenate(train.parts).tolist(), about


def words(more, special=()):
    tokenizer = Tokenizer(models.WordLevel({"a": 0, "b": 1} | more))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer.add_special_tokens([*special])
    tokenizer.save("words.json")
    return "words.json"


@pytest.mark.parametrize(("last", "corrections"), [(2, ()), (500, ("tokenizer_ids",)), (70_000, ("tokenizer_ids",))])
def test_the_largest_id_decides_the_number_of_tokens(last, corrections):
    ids, about = encoded(["a c b"], tokenizer=words({"c": last}))
    assert (ids, about["classes"], about["corrections"]) == ([0, last, 1], last + 1, corrections)


def test_an_unknown_word_without_a_token_for_it_is_refused():
    with refused("dataset.tokenizer", "words.json", mentions="unknown words"):
        encoded(["a z"], tokenizer=words({}))


@pytest.mark.parametrize("mark", ["<|endoftext|>", "<|end_of_text|>", "</s>", "<eos>", "[SEP]"])
def test_documents_end_with_the_tokenizers_mark(mark):
    ids, about = encoded(["a b", "b"], tokenizer=words({mark: 2}))
    assert (ids, about["documents"].tolist()) == ([0, 1, 2, 1, 2], [0, 3])
    assert about["corrections"] == (() if mark == "<|endoftext|>" else ("document_marks",))


def test_the_special_mark_wins_and_is_recognised_inside_a_text():
    ids, about = encoded(["a</s>b</s>\n"], tokenizer=words({"<eos>": 2, "</s>": 3}, ["</s>"]))
    assert (ids, about["corrections"]) == ([0, 3, 1, 3], ("document_marks",))


def test_a_single_document_keeps_its_tokens():
    ids, about = encoded(["a b"], tokenizer=words({"</s>": 2}))
    assert (ids, about["corrections"]) == ([0, 1], ())


def test_a_missing_mark_is_reported_also_from_the_cache():
    for _ in range(2):
        assert encoded(["a", "b"], tokenizer=words({}))[0] == [0, 1]
        assert "has no end mark" in notes.popitem()[0]


@given(st.text("as'é\u0301夜。1²_-  \n\r\t\x1c\xa0", min_size=1))
def test_pieces_end_only_between_words(text):
    split = pre_tokenizers.ByteLevel(add_prefix_space=False).pre_tokenize_str
    pieces = re.findall(f"(?s).+?{byte_pairs.BETWEEN_WORDS}", text)
    assert [word for piece in pieces for word, _ in split(piece)] == [word for word, _ in split(text)]


@pytest.mark.parametrize("unit", ["one long line ", "夜は長い。", '{"a":[1,2]},'])
def test_one_long_line_is_cut_and_keeps_its_tokens(unit, cache):
    text = unit * 4000
    assert max(map(len, byte_pairs.PIECES.findall(text))) <= byte_pairs.LONGEST
    ids, _ = encoded([text], 270)
    assert ids[:-1] == Tokenizer.from_file(str(*cache.glob("*/tokenizer.json"))).encode(text).ids


def test_text_without_spaces_is_learnt_in_parts(cache):
    dna = "".join(random.Random(0).choices("ACGT", k=20_000))
    ids, about = encoded([dna], 300)
    assert about["classes"] == 300
    assert Tokenizer.from_file(str(*cache.glob("*/tokenizer.json"))).decode(ids) == dna
    assert max(map(len, byte_pairs._learnt(["A" * 20_000], 300).get_vocab())) == byte_pairs.PART


@pytest.mark.parametrize("kind", ["ByteLevel", "Metaspace", "BertPreTokenizer", "Llama 2"])
def test_a_given_tokenizer_gets_pieces_and_gives_the_tokens_of_the_whole(kind, monkeypatch):
    monkeypatch.setattr(byte_pairs, "LONGEST", 20)
    text = " ".join(random.Random(0).choices(PROSE.split(" "), k=3000))
    tokenizer = Tokenizer(models.BPE())
    if kind == "Llama 2":
        tokenizer.normalizer = normalizers.Sequence([normalizers.Prepend("▁"), normalizers.Replace(" ", "▁")])
    else:
        tokenizer.pre_tokenizer = getattr(pre_tokenizers, kind)()
    tokenizer.train_from_iterator([text], trainers.BpeTrainer(vocab_size=60, show_progress=False))
    tokenizer.save("given.json")
    assert len([*byte_pairs._tested_pieces(text, tokenizer)]) > 1
    assert encoded([text], tokenizer="given.json")[0] == tokenizer.encode(text).ids


def test_learning_is_announced_once(capsys):
    assert encoded([PROSE], 270)[0] == encoded([PROSE], 270)[0]
    assert capsys.readouterr().err.count("Learning 270 tokens") == 1


def test_ctrl_c_does_not_wait_for_the_tokenizer(monkeypatch, cache):
    released, threads = threading.Event(), []

    def busy(*_):
        threads.append(threading.current_thread())
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        released.wait(60)

    monkeypatch.setattr(byte_pairs, "_make", busy)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            encoded([PROSE], 270)
        assert threads[0].daemon
        assert threads[0].is_alive()
        assert not [*cache.iterdir()]
    finally:
        released.set()
        signal.signal(signal.SIGINT, before)


def test_an_unwritable_cache_is_refused_before_learning(cache, capsys):
    cache.parent.touch()
    with refused("DISTSGD_CACHE", mentions=(cache, "Not a directory"), kind=DataError):
        encoded([PROSE], 270)
    assert not capsys.readouterr().err


def test_a_full_cache_is_named_and_left_empty(cache, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(np, "save", full)
    with refused("DISTSGD_CACHE", mentions="No space left", kind=DataError):
        encoded([PROSE], 270)
    assert not [*cache.iterdir()]


@pytest.mark.parametrize("name", ["train.npy", "test.npy", "documents.npy", "about.json"])
@pytest.mark.parametrize("damage", ["empty", "missing", "overwritten"])
def test_a_damaged_entry_is_made_again(name, damage, cache):
    ids, _ = encoded([PROSE], 270)
    (path,) = cache.glob(f"*/{name}")
    content = path.read_bytes()
    path.unlink()
    if damage != "missing":
        path.write_bytes(b"" if damage == "empty" else content[:-2] + b"\7\7")
    assert encoded([PROSE], 270)[0] == ids
    assert path.read_bytes() == content
    assert "were damaged" in notes.popitem()[0]


def test_entries_of_earlier_releases_are_not_used(cache):
    old = cache / of_content(PROSE, 270, [])
    old.mkdir(parents=True)
    for name in ("train", "test", "documents"):
        np.save(old / name, [0])
    (old / "about.json").write_text('{"classes": 1, "bytes_per_token": 1}')
    assert encoded([PROSE], 270)[1]["classes"] == 270
    assert np.load(old / "train.npy").tolist() == [0]


def test_findings_of_the_reader_come_back_from_the_cache():
    first, second = {}, {}
    byte_pairs.tokens(lambda: first.update(rows=[3]) or ([PROSE], ["a"]), [], 270, None, first)
    byte_pairs.tokens(pytest.fail, [], 270, None, second)
    assert second == {"rows": [3]}


def test_many_unknown_words_are_pointed_out():
    byte_pairs.tokens(lambda: (["a b"], ["a b a z"]), [], None, words({"<unk>": 2}))
    assert [note for note in notes if "25 % of the held-out tokens" in note]
