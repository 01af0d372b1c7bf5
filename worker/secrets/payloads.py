"""The contents of secrets and configs, in memory as the managers sent them. Subclasses write them to files."""

import asyncio
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TypeVar

from pyswarm.common.template.payload_template import render_payload
from pyswarm.proto.errors import NotFound, Unavailable
from pyswarm.proto.model.spec import ConfigReference, ContainerSpec, SecretReference, payload_id

T = TypeVar("T")

Reference = SecretReference | ConfigReference


class Template(bytes):
    """The content of a secret or config that is rendered for each task."""


class PayloadStore:
    def __init__(self) -> None:
        self._payloads: dict[str, bytes] = {}
        self._rendering = asyncio.Lock()

    def take(self, payloads: Mapping[str, bytes]) -> None:
        """Store the contents of secrets and configs by id."""
        self._payloads |= payloads

    def keep_only(self, payloads: Mapping[str, bytes]) -> None:
        """Replace all stored contents with these."""
        self._payloads = dict(payloads)

    def forget(self, ids: Iterable[str]) -> None:
        for id in ids:
            self._payloads.pop(id, None)

    async def run_file_operation(self, spec: ContainerSpec, work: Callable[[], T]) -> T:
        """Run `work` on a task's files. Templates may take 0.5 s each, so they are rendered in a thread, serially."""
        references: tuple[Reference, ...] = (*spec.secrets, *spec.configs)
        if not any(isinstance(self._payloads.get(payload_id(ref)), Template) for ref in references):
            return work()
        async with self._rendering:
            return await asyncio.to_thread(work)

    def render(self, spec: ContainerSpec, values: Mapping[str, str], reference: Reference) -> bytes:
        """Return the content of one of a task's files. Raises Unavailable if it has not arrived."""
        content = self._content(reference)
        if not isinstance(content, Template):
            return content
        variables = dict(variable.partition("=")[::2] for variable in spec.env)
        return render_payload(
            content,
            values,
            env=lambda name: variables.get(name, ""),
            secret=partial(self._template_file_text, spec.secrets),
            config=partial(self._template_file_text, spec.configs),
        )

    def _template_file_text(self, references: Sequence[Reference], target: str) -> str:
        """Return the content of the task's secret or config whose target name is `target`."""
        for reference in references:
            if target in (reference.file.name, posixpath.basename(reference.path)):
                return self._content(reference).decode()
        raise NotFound(
            f"template: the task has no file called {target!r} among its secrets and configs",
            remedy="Add that secret or config to the service.",
        )

    def _content(self, reference: Reference) -> bytes:
        content = self._payloads.get(payload_id(reference))
        if content is None:
            kind = "secret" if isinstance(reference, SecretReference) else "config"
            name = reference.secret_name if isinstance(reference, SecretReference) else reference.config_name
            raise Unavailable(f"{kind} {name} has not been received from the managers, or was removed")
        return content
