"""The top of the layers: which code runs each kind of job, each maintenance task and each hook."""
