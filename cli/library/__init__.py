"""Operations that print nothing and import no Click. The commands, the dashboard and Python present them.

    services/, nodes/, stacks/, volumes/    the operations on each kind of object; users.py has those on users
    containers/, images/, networks/         likewise, mostly for the objects of this node
    membership/, path_checks/               this machine as a node: init, join, readdress, restore, leave
    projects/                               a Compose project's folder → a stack, its images and its volumes
    up/                                     that stack → a plan, questions and a release; and `down`
    waits/                                  wait for work that the cluster carries out by itself

What an operation predicts is a value (plans.py). Warnings that arise while it runs go to `cli/notices.py`, and its
progress to an argument (progress.py).
"""
