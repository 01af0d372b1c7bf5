"""Apply the instructions that change an image's config but no files: for builds, commits and imports."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.instructions import flags_of, parse_instructions
from pyswarm.common.dockerfile.lines import Instruction
from pyswarm.common.dockerfile.values import cut_keyword
from pyswarm.common.dockerfile.words import expand
from pyswarm.common.values.signals import is_signal
from pyswarm.common.values.units import parse_duration, whole_number
from pyswarm.proto.errors import InvalidArgument

SHELL = ("/bin/sh", "-c")
_CHANGES = ("CMD", "ENTRYPOINT", "ENV", "EXPOSE", "HEALTHCHECK", "LABEL", "ONBUILD", "STOPSIGNAL", "USER", "VOLUME")
_PORTS = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(tcp|udp|sctp)?)?")
_STEPS_PER_PORT = 10
_DURATION_FIELDS = {
    "interval": "Interval",
    "timeout": "Timeout",
    "start-period": "StartPeriod",
    "start-interval": "StartInterval",
}


def clean_path(path: str, start: str = "/") -> str:
    """Resolve `path` against the directory `start`; `..` never leads above the root."""
    parts: list[str] = []
    for part in (path if path.startswith("/") else f"{start}/{path}").split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts)


class ImageConfigBuilder:
    """An image's `config` object while instructions change it. Build arguments are expanded but not stored in it."""

    def __init__(self, config: Mapping[str, Any], budget: Budget, escape: str = "\\") -> None:
        self.budget = budget
        self._config = {name: dict(value) if isinstance(value, dict) else value for name, value in config.items()}
        self._escape = escape
        self._has_own_command = False
        self._triggers: list[str] = list(config.get("OnBuild") or ())
        self.env: dict[str, str] = dict(line.partition("=")[::2] for line in config.get("Env") or ())
        self.variables = dict(self.env)
        """The variables for expansion; a stage adds its build arguments."""

    def config(self) -> dict[str, Any]:
        config = self._config | {
            "Env": [f"{name}={value}" for name, value in self.env.items()],
            "OnBuild": self._triggers,
        }
        return {name: value for name, value in config.items() if value}

    @property
    def directory(self) -> str:
        return str(self._config.get("WorkingDir") or "/")

    @property
    def user(self) -> str:
        return str(self._config.get("User") or "")

    @property
    def shell(self) -> tuple[str, ...]:
        return tuple(self._config.get("Shell") or SHELL)

    def expanded(self, word: str, instruction: Instruction, *, quotes: bool = True) -> str:
        return expand(word, self.variables, instruction.place, self._escape, budget=self.budget, quotes=quotes)

    def apply(self, instruction: Instruction) -> str:
        """Change the config; return what BuildKit would write into the image's history. Raises InvalidDockerfile."""
        changes: Mapping[str, Callable[[Instruction], str]] = {
            "ENV": self._pairs, "LABEL": self._pairs, "CMD": self._command, "ENTRYPOINT": self._command,
            "SHELL": self._shell, "EXPOSE": self._expose, "VOLUME": self._volumes, "HEALTHCHECK": self._health,
            "USER": self._user, "WORKDIR": self._directory, "STOPSIGNAL": self._signal, "ONBUILD": self._trigger,
        }  # fmt: skip
        history = f"{instruction.keyword} {changes[instruction.keyword](instruction)}"
        self.budget.charge_texts((history,), instruction.place)
        return history

    def _pairs(self, instruction: Instruction) -> str:
        words = [self.expanded(value, instruction) for value in instruction.values]
        pairs = dict(zip(words[::2], words[1::2], strict=True))
        if "" in pairs:
            raise instruction.place.error(f"{instruction.keyword} names can not be blank", "Is a variable unset?", "$")
        if instruction.keyword == "ENV":
            self.env |= pairs
            self.variables |= pairs
        else:
            self._add("Labels", pairs)
        return " ".join(f"{name}={value}" for name, value in pairs.items())

    def _add(self, member: str, entries: Mapping[str, Any]) -> None:
        if not self._config.get(member):
            self._config[member] = {}
        self._config[member].update(entries)

    def _command(self, instruction: Instruction) -> str:
        words = [*instruction.values] if instruction.is_json else [*self.shell, " ".join(instruction.values)]
        if instruction.keyword == "CMD":
            self._config["Cmd"], self._has_own_command = words, True
        else:
            self._config["Entrypoint"] = words
            if not self._has_own_command:
                self._config["Cmd"] = None
        return _quoted(words)

    def _shell(self, instruction: Instruction) -> str:
        self._config["Shell"] = list(instruction.values)
        return f"[{' '.join(instruction.values)}]"

    def _expose(self, instruction: Instruction) -> str:
        ports: dict[str, dict[str, str]] = {}
        for value in instruction.values:
            for word in self.expanded(value, instruction).split():
                # The part before a colon is a host port, which an image cannot choose.
                match = _PORTS.fullmatch(word.lower().rpartition(":")[2])
                first, last = (int(match[1]), int(match[2] or match[1])) if match else (1, 0)
                if match is None or not first <= last <= 65535:
                    raise instruction.place.error(f"invalid port: {word}", "Write 80, 53/udp or 7000-7010.", value)
                self.budget.charge_steps(_STEPS_PER_PORT * (last - first + 1), instruction.place)
                ports |= {f"{port}/{match[3] or 'tcp'}": {} for port in range(first, last + 1)}
        self._add("ExposedPorts", ports)
        return f"map[{' '.join(f'{port}:{{}}' for port in sorted(ports))}]"

    def _volumes(self, instruction: Instruction) -> str:
        paths = [self.expanded(value, instruction).strip() for value in instruction.values]
        if not all(paths):
            raise instruction.place.error("VOLUME specified can not be an empty string", "Name a directory.")
        self._add("Volumes", {path: {} for path in paths})
        return f"[{' '.join(paths)}]"

    def _health(self, instruction: Instruction) -> str:
        kind, *command = instruction.values
        check: dict[str, Any] = {"Test": ["NONE"]}
        if kind.upper() == "CMD":
            check = {"Test": ["CMD" if instruction.is_json else "CMD-SHELL", *command]} | _health_flags(instruction)
        self._config["Healthcheck"] = check
        return _quoted(check["Test"])

    def _user(self, instruction: Instruction) -> str:
        self._config["User"] = self.expanded(instruction.values[0], instruction)
        return self.user

    def _directory(self, instruction: Instruction) -> str:
        self.budget.charge_steps(len(self.directory), instruction.place)
        self._config["WorkingDir"] = clean_path(self.expanded(instruction.values[0], instruction), self.directory)
        return self.directory

    def _signal(self, instruction: Instruction) -> str:
        name = self.expanded(instruction.values[0], instruction)
        if not is_signal(name):
            raise instruction.place.error(f"invalid signal: {name}", "Write SIGTERM, or 15.", instruction.values[0])
        self._config["StopSignal"] = name
        return name

    def _trigger(self, instruction: Instruction) -> str:
        text = cut_keyword(instruction.written)[1] + "".join(f"\n{d.written}{d.name}" for d in instruction.heredocs)
        self._triggers.append(text)
        return text


def _health_flags(instruction: Instruction) -> dict[str, int]:
    options = {}
    for name, (value,) in flags_of(instruction).items():
        if name == "retries":
            number = whole_number(value, maximum=2**31 - 1)
        else:
            try:
                number = round(parse_duration(value) * 1e9)
            except InvalidArgument:
                number = None
        if number is None or (name != "retries" and number and not 1_000_000 <= number < 2**63):
            remedy = "Give a whole number." if name == "retries" else "Give a duration of 1ms or more, such as 30s."
            raise instruction.place.error(f"invalid --{name}: {value}", remedy, f"--{name}")
        if number:
            options[_DURATION_FIELDS.get(name, "Retries")] = number
    return options


def _quoted(words: Iterable[str]) -> str:
    return f"[{' '.join(msgspec.json.encode(word).decode() for word in words)}]"


def changed_config(config: Mapping[str, Any], changes: Sequence[str]) -> dict[str, Any]:
    """Return a `config` object after the instructions of `--change`. Raises InvalidDockerfile."""
    builder = ImageConfigBuilder(config, Budget())
    for instruction in parse_instructions(changes, "--change"):
        if instruction.keyword not in (*_CHANGES, "WORKDIR"):
            remedy = f"Valid commands: {', '.join(_CHANGES)} and WORKDIR."
            raise instruction.place.error(f"{instruction.keyword} is not a valid change command", remedy)
        builder.apply(instruction)
    return builder.config()
