"""A size-limited log file that serves as the service's standard error."""

import io
import shutil
from pathlib import Path
from typing import Final

LOG_BYTES_MAX: Final = 10 * 1024 * 1024


class BoundedLog(io.FileIO):
    """When the file is full, its content replaces that of `NAME.1`.

    It is copied and truncated, because Windows cannot rename a file that is open, for example in a log viewer.
    """

    def __init__(self, path: Path, *, bytes_max: int = LOG_BYTES_MAX) -> None:
        super().__init__(path, "a")
        self._path = path
        self._bytes_max = bytes_max

    def write(self, data: bytes, /) -> int:  # type: ignore[override]
        if self.seek(0, io.SEEK_END) + len(data) > self._bytes_max:
            self._rotate()
        return super().write(data)

    def _rotate(self) -> None:
        notice = ""
        try:
            shutil.copyfile(self._path, self._path.with_name(f"{self._path.name}.1"))
        except OSError as error:
            notice = f"failed to keep the earlier log lines: {error}\n"
        self.truncate(0)
        super().write(notice.encode())
