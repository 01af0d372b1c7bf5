"""Translate the workload kinds, with their update strategies, autoscalers, disruption budgets and Helm hooks."""
