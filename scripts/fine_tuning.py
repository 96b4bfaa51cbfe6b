"""Fine-tune two pretrained models with DiLoCo on 2 processes, and score the saved models without distsgd.

    python scripts/fine_tuning.py [--write]

It takes a few minutes, needs `pip install 'distsgd[pretrained]'`, and downloads 400 MB the first time.
The exit status is 1 if a saved model lacks the score of its summary.json.
`--write` saves results/checks/fine_tuning.md.
"""

import argparse
import bz2
import json
import math
import subprocess
import sys
import tempfile
from pathlib import Path

from timing.benchmarking import machine
from torchvision.transforms.functional import to_pil_image

import distsgd
from distsgd.runner import data
from distsgd.runner.data.digits import digits

PAGE = Path(__file__).parents[1] / "results/checks/fine_tuning.md"
LENGTH, SAMPLES, SIDE = 64, 8, 64  # tokens per sample, evaluated samples of text, and pixels
SHARED = "algorithm=diloco algorithm.period=4 algorithm.outer_momentum=0.5 nodes=2 launcher=local device=cpu"
RUNS = {
    "distilgpt2, LoRA": "model=pretrained model.name=distilbert/distilgpt2 model.lora=8 dataset=text "
    f"dataset.root=plays dataset.length={LENGTH} dataset.test_samples={SAMPLES} batch_size=2 steps=12",
    "ResNet-18": "model=pretrained model.name=timm/resnet18.a1_in1k dataset=imagenet dataset.root=digits "
    f"dataset.crop={SIDE} dataset.resize={SIDE} dataset.augment=false batch_size=16 steps=44",
}
SCORING = f"""
import json, sys
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoModelForImageClassification, AutoTokenizer
from torchvision import datasets, transforms

def score(model, inputs, labels):
    with torch.no_grad():
        logits, labels = torch.cat([model(part).logits for part in inputs.split(8)]).flatten(0, -2), labels.flatten()
    loss = torch.nn.functional.cross_entropy(logits, labels)
    return {{"loss": float(loss), "top1": int((logits.argmax(1) == labels).sum()) / len(labels)}}

text, images = sys.argv[1:]
tokens = AutoTokenizer.from_pretrained(text)(Path("plays/val.txt").read_text(), return_tensors="pt").input_ids[0]
rows = tokens.unfold(0, {LENGTH + 1}, {LENGTH})[:{SAMPLES}]
models = AutoModelForCausalLM.from_pretrained(text), AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2")
after, before = (score(model, rows[:, :-1], rows[:, 1:]) for model in models)

model = AutoModelForImageClassification.from_pretrained(images)
normalise = transforms.Normalize(model.config.pretrained_cfg["mean"], model.config.pretrained_cfg["std"])
folder = datasets.ImageFolder("digits/val", transforms.Compose([transforms.ToTensor(), normalise]))
labels = torch.tensor([model.config.label2id[folder.classes[label]] for label in folder.targets])
classifier = score(model, torch.stack([image for image, _ in folder]), labels)
assert "distsgd" not in sys.modules
print(json.dumps([before, after, classifier]))
"""


def write_data(folder: Path) -> None:
    """Write the built-in plays as text files, and the built-in digits as one folder of images per class."""
    packed = Path(data.__file__).with_name("shakespeare.txt.bz2").read_bytes()
    *plays, last = bz2.decompress(packed).decode().split("\f")
    (folder / "plays").mkdir()
    (folder / "plays/train.txt").write_text("\n".join(plays))
    (folder / "plays/val.txt").write_text(last.strip())
    dataset = digits()
    for part, (images, labels) in {"train": dataset._train, "val": dataset._test}.items():
        for number, (image, label) in enumerate(zip(images / images.max(), labels.tolist(), strict=True)):
            (place := folder / "digits" / part / f"digit {label}").mkdir(parents=True, exist_ok=True)
            to_pil_image(image).resize((SIDE, SIDE)).save(place / f"{number}.png")


def train(line: str, folder: Path) -> distsgd.Run:
    command = [str(Path(sys.executable).with_name("run-experiment")), *line.split(), *SHARED.split()]
    subprocess.run(command, cwd=folder, check=True, stdout=sys.stderr)
    return distsgd.Run(max(folder.glob("results/runs/*/*/summary.json"), key=lambda path: path.stat().st_mtime).parent)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true", help="save the page in results/checks/")
    arguments, hardware, rows, agree = parser.parse_args(), machine(), [], True
    with tempfile.TemporaryDirectory() as scratch:
        write_data(folder := Path(scratch))
        runs = [train(line, folder) for line in RUNS.values()]
        command = [sys.executable, "-c", SCORING, *(str(run.model_path) for run in runs)]
        before, *scores = json.loads(subprocess.check_output(command, cwd=folder).splitlines()[-1])
        for name, run, own in zip(RUNS, runs, scores, strict=True):
            told, size = run.summary, sum(path.stat().st_size for path in run.folder.glob("model/*.safetensors"))
            agree &= math.isclose(own["loss"], told["loss"], rel_tol=1e-5) and own["top1"] == told["top1"]
            cells = [f"{each['loss']:.6f}" for each in (told, own)] + [f"{each['top1']:.2%}" for each in (told, own)]
            rows.append(f"| {name} | {' | '.join(cells)} | {told['bytes_sent'] / 1e6:.1f} | {size / 1e6:.1f} |")
    lines = [
        "# Fine-tuning\n",
        f"The saved models {'have' if agree else 'DO NOT HAVE'} the scores in summary.json. A process that does not "
        "import distsgd opened them with `from_pretrained`, and read the held-out files itself.\n",
        "| model | run's loss | saved model's loss | run's top-1 | saved model's top-1 | MB sent | MB saved |",
        "|---|--:|--:|--:|--:|--:|--:|",
        *rows,
        f"\nBefore fine-tuning, distilgpt2 has a loss of {before['loss']:.3f} on that text. The text is Shakespeare's "
        f"comedies, and the images are handwritten digits of {SIDE}x{SIDE} pixels. Each run has one seed.\n",
        "```",
        *(f"run-experiment {line} {SHARED}" for line in RUNS.values()),
        f"```\n\nMade by `python scripts/fine_tuning.py --write` on {hardware}.",
    ]
    print(page := "\n".join(lines))
    if arguments.write:
        PAGE.write_text(page + "\n")
    return 0 if agree else 1


if __name__ == "__main__":
    sys.exit(main())
