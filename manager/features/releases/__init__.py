"""The leader's loop for releases, and their API. manager/core/releases decides, and the Control service submits."""
