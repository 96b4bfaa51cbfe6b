"""One key=value. Requests are made of these, and so are the lists in a summary and the conditions of `--where`."""

from typing import NamedTuple

from distsgd.errors import ConfigError


class Setting(NamedTuple):
    """One key=value. The value is in Hydra's grammar, so it may be a sweep. A `prefix` of + or ++ adds a key."""

    key: str
    value: str
    prefix: str = ""

    @classmethod
    def of(cls, word: str) -> "Setting":
        name, _, value = word.partition("=")
        key = name.lstrip("+")
        return cls(key, value, name.removesuffix(key))

    def __str__(self) -> str:
        return f"{self.prefix}{self.key}={self.value}"

    @property
    def group(self) -> str:
        """The first part of the key."""
        return self.key.partition(".")[0]

    @property
    def values(self) -> list[str]:
        """The values of a plain sweep such as nodes=4,8."""
        return self.value.split(",")

    @property
    def in_brief(self) -> str:
        """The form that people type.

        >>> Setting.of("++topology._target_=mine.grid").in_brief
        'topology=mine.grid'
        """
        return f"{self.key.removesuffix('._target_')}={self.value}"

    def is_under(self, *keys: str) -> bool:
        """Return whether this sets one of the keys, or a key below one: model.width is under model."""
        return any(self.key == key or self.key.startswith(f"{key}.") for key in keys)

    def refusal(self, problem: str, remedy: str = "") -> ConfigError:
        return ConfigError(self.prefix + self.key, self.value, problem, remedy)
