"""The released place of these names."""

from distsgd.integrations.accelerate.elastic import ElasticAccelerator as ElasticAccelerator
from distsgd.integrations.script_loop.loaders import ScriptLoader as ScriptLoader
from distsgd.integrations.script_loop.loaders import TrainingLoader as TrainingLoader
from distsgd.integrations.script_loop.loop import Position as Position
