"""Decisions on which several components must agree, such as which node supports a task or what it waits for (pure).

A module here takes services, tasks, nodes or their reports, and gives the managers, agents and clients the same answer.
A decision that one component makes alone belongs in that component. The syntax and meaning of a setting belong in
`specs`, and whether a spec may be stored in `validation`, which is not imported here.
"""
