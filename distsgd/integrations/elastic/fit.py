"""The released place of these names."""

from distsgd.integrations.lightning.counters import Counters as Counters
from distsgd.integrations.lightning.elastic import ElasticFit as ElasticFit
from distsgd.integrations.lightning.elastic import IsOverError as IsOverError
from distsgd.integrations.lightning.elastic import attach as attach
