# Your own texts or chats: plain files, JSON, tables, parquet, or token files (*.bin, *.npy). See docs/data.md
_target_: distsgd.runner.data.text.text
root: null                 # a file, a folder, or a pattern in quotes: 'texts/*.txt'
column: text               # the column or JSON key that holds the texts; null: read every file as plain text
by_name: true              # hold out files named val or test, and leave out scripts and READMEs; false: use all files
length: 128                # tokens per sample (the context length). For chats: the longest, and 1024 unless you set it
held_out: 0.1              # share at the end of the text that is held out, unless there are validation or test files
vocabulary: null           # how many tokens to learn (byte pair encoding); null: use bytes as tokens.
                           # For token files: the size of their vocabulary; null: GPT-2's
tokenizer: null            # a tokenizer.json or a model's folder, instead of learning tokens; null: a pretrained model's own
marks: null                # special tokens such as <|im_end|> in the text. tokens: get their ids; text: stay letters;
                           # null: tokens for a pretrained model or a tokenizer's folder
format: null               # text | chat (see docs/data.md); null: detect it
loss: answers              # for chats. answers: train only the assistant's turns; all: every token
template: null             # for chats: plain | none | a Jinja file; null: the model's own chat template
token_bits: null           # 8 | 16 | 32 | 64, for token files without a header; null: detect it
evaluated_samples: 100     # evaluate at most N samples, spread evenly over the held-out text;
                           # null: all (for token files, at most the first 10,485,760 tokens)
train_samples: null        # train on the first N samples only
test_samples: null         # evaluate the first N samples, instead of evaluated_samples
