"""The Docker API's swarm routes: swarm, nodes, services, tasks, logs, secrets, configs. Networks are one level up."""
