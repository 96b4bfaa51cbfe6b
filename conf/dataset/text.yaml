# Your own text: plain files, JSON, tables, parquet, or token files (*.bin, *.npy). See docs/text.md
_target_: distsgd.runner.data.text.text
root: null                 # a file, a folder, or a pattern in quotes: 'texts/*.txt'
column: text               # the column or JSON key that holds the texts; null: read every file as plain text
by_name: true              # hold out files named val or test, and leave out scripts and READMEs; false: use all alike
length: 128                # tokens of a sample, which the model sees at once
held_out: 0.1              # share at the end of the text that is held out, unless there are validation or test files
vocabulary: null           # how many tokens to learn (byte pair encoding); null: bytes, or GPT-2's for token files
tokenizer: null            # a tokenizer.json, in place of learning one
token_bits: null           # 8 | 16 | 32 | 64, for token files without a header; null: detect it
evaluated_samples: 100     # evaluate at most so many samples, spread evenly over the held-out text; null: all
train_samples: null        # train on the first so many samples only
test_samples: null         # evaluate the first so many samples, in place of evaluated_samples
