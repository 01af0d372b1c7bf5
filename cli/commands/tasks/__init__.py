"""Commands that access a task on any node through a manager: `service exec`, `attach`, `cp`, `top`, `port-forward`.

Flags, terminal handling and the rules of `cp` are those of the container commands in `commands/containers`.
"""
