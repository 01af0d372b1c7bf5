# Airflow's DockerOperator and DockerSwarmOperator. They are executed directly, without Airflow's scheduler.
# needs: pypi
# short: no
$CLIENTS/pypi/bin/python -c 'import importlib.metadata as m; print(m.version("apache-airflow"), m.version("apache-airflow-providers-docker"))'
logged $CLIENTS/pypi/bin/python with_airflow.py >logged.out && cat airflow.results
# The service's output is in the task's log, once.
grep -cE '\] done +\[.*DockerSwarmOperator' logged.out
eventually '<>' eval 'echo "<$(docker ps -aqf name=airflow; docker service ls -qf name=airflow)>"'
