"""How builds and commits mark their containers, so that a restarted daemon can clean up after them."""

BUILD_LABEL = "pyswarm.build"
"""Label of the container that runs a RUN step."""

PAUSED = "paused-"
"""Prefix of the marker file in the scratch directory that names a container which a commit has paused."""
