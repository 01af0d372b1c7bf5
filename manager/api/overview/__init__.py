"""Answers for the dashboard that stay small in a large cluster: task counts, changed objects and pages of tasks.

manager/api/overview/servicer.py serves them. They check a caller's scope service by service, because filtering the
whole snapshot, as other reads do, is too slow to repeat several times a second.
"""
