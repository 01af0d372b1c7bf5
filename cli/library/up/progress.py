"""What `up` reports while it runs, beyond the progress of its waits."""

from typing import Final

from pyswarm.cli.client.builds.remote_build import RemoteBuildResult
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.images import RunBuild, build_quietly
from pyswarm.cli.library.up.plan import ProjectPlan


class UpProgress(Progress):
    def planned(self, plan: ProjectPlan) -> None:
        """A plan has been made, and nothing of it is carried out yet. After a question there is another."""

    async def build(self, name: str, run: RunBuild, *, ships_files: bool) -> RemoteBuildResult:  # noqa: ARG002
        """Run the build of an image: that of a Dockerfile, or one that only `ships_files`."""
        return await build_quietly(name, run)


NO_UP_PROGRESS: Final = UpProgress()
