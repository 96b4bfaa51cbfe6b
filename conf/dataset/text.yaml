# Your own text: plain files, JSON, tables, parquet, or token files (*.bin, *.npy). See docs/data.md
_target_: distsgd.runner.data.text.text
root: null                 # a file, a folder, or a pattern in quotes: 'texts/*.txt'
column: text               # the column or JSON key that holds the texts; null: read every file as plain text
by_name: true              # hold out files named val or test, and leave out scripts and READMEs; false: use all files
length: 128                # tokens per sample (the context length)
held_out: 0.1              # share at the end of the text that is held out, unless there are validation or test files
vocabulary: null           # how many tokens to learn (byte pair encoding); null: use bytes as tokens.
                           # For token files: the size of their vocabulary; null: GPT-2's
tokenizer: null            # path of a tokenizer.json to use instead of learning tokens
token_bits: null           # 8 | 16 | 32 | 64, for token files without a header; null: detect it
evaluated_samples: 100     # evaluate at most N samples, spread evenly over the held-out text;
                           # null: all (for token files, at most the first 10,485,760 tokens)
train_samples: null        # train on the first N samples only
test_samples: null         # evaluate the first N samples, instead of evaluated_samples
