"""The released place of these names."""

from distsgd.integrations.accelerate.schedules import fit_schedules as fit_schedules
from distsgd.integrations.accelerate.schedules import schedulers_of as schedulers_of
from distsgd.integrations.script_loop.loop import Length as Length
