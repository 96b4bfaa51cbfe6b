"""The released place of these names."""

from distsgd.integrations.transformers.counters import Counters as Counters
from distsgd.integrations.transformers.counters import best_folder as best_folder
from distsgd.integrations.transformers.counters import has_best as has_best
from distsgd.integrations.transformers.elastic import ElasticTrainer as ElasticTrainer
from distsgd.integrations.transformers.elastic import JumpError as JumpError
