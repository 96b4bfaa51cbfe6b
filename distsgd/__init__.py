"""Compare ways to train one model on many machines. See the subpackages `algorithms`, `models` and `runner`."""
