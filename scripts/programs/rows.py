"""The programs. Adding one is a row in `PROGRAMS`, and perhaps a function in `inputs.py`."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, kw_only=True, slots=True)
class Program:
    """A public program and its command: `start` or `ddp_start`, then `script`, then `arguments`.

    One without a `ddp_start` is not run with DDP, which most plain scripts only offer on GPUs.
    """

    name: str
    inputs: str  # the function of `inputs.py` that makes its model and data
    libraries: str  # the table states their versions
    script: str = ""  # inside the folder of checkouts
    arguments: str = ""
    start: str = "python"
    ddp_start: str = "torchrun --nproc-per-node 2 --master-addr 127.0.0.1 --master-port {port}"
    beside: str = ""  # the files that the script imports from its folder
    here: str = ""  # a file that it reads from its working folder
    saves_here: bool = False  # into its working folder, so it runs in out/
    ddp_arguments: str = ""  # added for DDP
    metric: str = ""  # it loads this one from the checkout of `evaluate`
    packages: str = ""  # a folder in `packages/` with versions that only this program needs
    kill_at: int = 14  # after the first checkpoint, and between two rounds
    stops_early: bool = False  # its losses decide the number of steps
    is_like_ddp: bool = True  # otherwise its run with DDP is no reference, and only the machines are compared
    has_small_batch_norm: bool = False  # its batches of pictures are too small to be cut
    only_start: bool = False  # it is not run under `join`

    def for_start(self) -> "Program":
        """A batch is only cut if BatchNorm still sees 8 samples in each part."""
        if not self.has_small_batch_norm:
            return self
        return replace(self, arguments=f"{self.arguments} --batch-size 16", inputs="many_pictures")


TRAINER = (
    "--output_dir out --use_cpu true --bf16 false --report_to none --per_device_train_batch_size 2 "
    "--num_train_epochs 3 --learning_rate 1e-3 --warmup_steps 4 --save_steps 10 --model_name_or_path model"
)
STABLE_DIFFUSION = (
    "--pretrained_model_name_or_path model --output_dir out --resolution 16 --train_batch_size 2 --seed 0 "
    "--max_train_steps 48 --lr_scheduler linear --lr_warmup_steps 4 --checkpointing_steps 10"
)
PICTURES = "--device cpu --workers 0 --batch-size 4 --epochs 4 --lr 0.003 --model-ema"
TEXTS = "--train_file texts/train.json --validation_file texts/test.json --block_size 16"

PROGRAMS = (
    Program(
        name="trl-sft",
        start="trl sft",
        ddp_start="trl sft --nproc_per_node 2 --master_addr 127.0.0.1 --master_port {port}",
        arguments=f"{TRAINER} --dataset_name texts --use_peft --lora_r 4",
        inputs="language",
        libraries="trl peft transformers",
    ),
    Program(
        name="trl-dpo",
        arguments=f"-m trl.scripts.dpo {TRAINER} --dataset_name preferences",
        inputs="language",
        libraries="trl transformers",
    ),
    Program(
        name="run_clm",
        script="transformers/examples/pytorch/language-modeling/run_clm.py",
        arguments=f"{TRAINER} {TEXTS} --do_train --do_eval",
        inputs="language",
        metric="accuracy",
        libraries="transformers",
    ),
    Program(
        name="run_clm_no_trainer",
        script="transformers/examples/pytorch/language-modeling/run_clm_no_trainer.py",
        arguments=f"{TEXTS} --model_name_or_path model --output_dir out --per_device_train_batch_size 2 "
        "--num_train_epochs 3 --checkpointing_steps 10 --seed 0",
        inputs="language",
        packages="old-accelerate",
        libraries="accelerate transformers",
    ),
    Program(
        name="backbone_image_classifier",
        script="pytorch-lightning/examples/pytorch/basics/backbone_image_classifier.py",
        ddp_arguments="--trainer.devices 2",
        arguments="--trainer.max_steps 48 --trainer.val_check_interval 16 --trainer.limit_val_batches 2",
        inputs="digits",
        libraries="lightning",
    ),
    Program(
        name="llamafactory",
        start="llamafactory-cli train",
        ddp_start="env FORCE_TORCHRUN=1 NPROC_PER_NODE=2 MASTER_PORT={port} llamafactory-cli train",
        arguments=f"{TRAINER} --stage sft --do_train --finetuning_type lora --template default "
        "--dataset_dir instructions --dataset tiny",
        inputs="language",
        packages="llamafactory",
        libraries="llamafactory transformers",
    ),
    Program(
        name="train_unconditional",
        script="diffusers/examples/unconditional_image_generation/train_unconditional.py",
        arguments="--use_ema --model_config_name_or_path unet --train_data_dir images --output_dir out "
        "--resolution 16 --train_batch_size 2 --num_epochs 3 --lr_warmup_steps 8 --checkpointing_steps 10 "
        "--eval_batch_size 1 --ddpm_num_inference_steps 2",
        inputs="diffusion",
        libraries="diffusers accelerate",
    ),
    Program(
        name="train_text_to_image_lora",
        script="diffusers/examples/text_to_image/train_text_to_image_lora.py",
        arguments=f"{STABLE_DIFFUSION} --train_data_dir captioned",
        inputs="diffusion",
        libraries="diffusers accelerate",
    ),
    Program(
        name="textual_inversion",
        script="diffusers/examples/textual_inversion/textual_inversion.py",
        arguments=f"{STABLE_DIFFUSION} --train_data_dir images --repeats 1 --placeholder_token <toy> "
        "--initializer_token a --save_steps 10",
        inputs="diffusion",
        libraries="diffusers accelerate",
    ),
    Program(
        name="early_stopping",
        script="accelerate/examples/by_feature/early_stopping.py",
        arguments="--cpu",
        inputs="falling_loss",
        metric="glue",
        libraries="accelerate",
        stops_early=True,
    ),
    Program(
        name="cross_validation",
        script="accelerate/examples/by_feature/cross_validation.py",
        arguments="--cpu --num_folds 2",
        inputs="paraphrases",
        metric="glue",
        libraries="accelerate",
        kill_at=36,  # in the second fold
    ),
    Program(
        name="whisper",
        script="transformers/examples/pytorch/speech-recognition/run_speech_recognition_seq2seq.py",
        arguments=f"{TRAINER} --dataset_name speech --do_train --freeze_feature_encoder false",
        inputs="speech",
        metric="wer",
        packages="audio",
        libraries="transformers datasets",
    ),
    Program(
        name="training_nli",
        script="sentence-transformers/examples/sentence_transformer/training/nli/training_nli.py",
        arguments="model",
        inputs="entailment",
        libraries="sentence-transformers transformers",
        kill_at=114,  # it always takes 312 steps, and saves every 100
        is_like_ddp=False,  # with DDP, it drops its last batch, and its processes end with different weights
    ),
    Program(
        name="mnist",
        script="examples/mnist/main.py",
        arguments="--batch-size 4 --epochs 3 --save-model",
        ddp_start="",
        saves_here=True,
        inputs="few_digits",
        libraries="torchvision",
    ),
    Program(
        name="imagenet",
        script="examples/imagenet/main.py",
        arguments="../pictures --arch shufflenet_v2_x0_5 --workers 0 --batch-size 4 --epochs 4 --lr 0.003 --seed 0",
        ddp_start="",
        saves_here=True,
        inputs="pictures",
        has_small_batch_norm=True,
        libraries="torchvision",
    ),
    Program(
        name="torchvision",
        script="vision/references/classification/train.py",
        beside="presets.py sampler.py transforms.py utils.py",
        arguments=f"{PICTURES} --data-path pictures --model shufflenet_v2_x0_5 --output-dir out --model-ema-steps 2 "
        "--lr-warmup-epochs 1 --clip-grad-norm 1 --train-crop-size 64 --val-crop-size 64 --val-resize-size 64",
        ddp_start="",
        inputs="pictures",
        has_small_batch_norm=True,
        libraries="torchvision",
    ),
    Program(
        name="timm",
        script="pytorch-image-models/train.py",
        arguments=f"{PICTURES} --data-dir pictures --model test_resnet --num-classes 8 --img-size 64 --output out "
        "--experiment run --warmup-epochs 1 --sched-on-updates --model-ema-decay 0.9",
        ddp_start="",
        inputs="pictures",
        has_small_batch_norm=True,
        libraries="timm",
    ),
    Program(
        name="nanoGPT",
        script="nanoGPT/train.py",
        beside="model.py",
        arguments="--device=cpu --compile=False --dataset=letters --n_layer=1 --n_head=2 --n_embd=16 --block_size=16 "
        "--batch_size=2 --gradient_accumulation_steps=2 --max_iters=50 --lr_decay_iters=50 --warmup_iters=4 "
        "--eval_interval=10 --eval_iters=2",
        here="nanoGPT/configurator.py",
        ddp_start="",
        inputs="letters",
        libraries="torch",
    ),
    Program(
        name="train_fabric",
        script="pytorch-lightning/examples/fabric/image_classifier/train_fabric.py",
        arguments="--batch-size 4 --epochs 3 --save-model",
        ddp_start="fabric run --accelerator cpu --devices 2 --main-port {port}",
        saves_here=True,
        inputs="few_digits",
        libraries="lightning",
    ),
    Program(
        name="ultralytics",
        start="yolo train",
        arguments="model=yolo11n.yaml data=boxes.yaml imgsz=64 epochs=12 device=cpu workers=0 plots=False "
        "nbs=16 "  # accumulating changes the rounding, and this training turns 1e-7 into other weights
        "exist_ok=True "  # with augmentation, its scores on so few images would be noise
        "mosaic=0 hsv_h=0 hsv_s=0 hsv_v=0 translate=0 scale=0 fliplr=0",
        ddp_start="",
        inputs="boxes",
        packages="ultralytics",
        libraries="ultralytics",
        only_start=True,
    ),
    Program(
        name="adder",
        script="minGPT/projects/adder/adder.py",
        arguments="--trainer.max_iters=51 --trainer.num_workers=0 "  # without dropout, its numbers must be as alone
        "--model.embd_pdrop=0.0 --model.resid_pdrop=0.0 --model.attn_pdrop=0.0",
        ddp_start="",
        inputs="nothing",
        libraries="minGPT",
        only_start=True,
    ),
    Program(
        name="transfer_learning",
        script="tutorials/beginner_source/transfer_learning_tutorial.py",
        ddp_start="",
        inputs="insects",
        libraries="torchvision",
        only_start=True,
    ),
)
