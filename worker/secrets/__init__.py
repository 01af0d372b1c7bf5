"""The contents of secrets and configs, in this node's memory and as files on a tmpfs for its tasks.

manager/core/dispatcher decides which task needs which, and agent_runtime mounts them into containers.
"""
