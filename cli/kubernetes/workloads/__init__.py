"""Translate what controls pods: the workload kinds with their strategies, autoscalers, budgets and Helm hooks."""
