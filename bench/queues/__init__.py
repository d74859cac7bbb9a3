"""The job queues that are compared.

Each queue is a script, run by a Python interpreter that has its packages. All accept the same commands:

- `setup` creates the tables.
- `fill N` enqueues N jobs in one transaction.
- `work` runs a worker with concurrency 5 until SIGTERM.
- `ping` enqueues a job for each line of input and prints when the call began and returned.
"""
