"""The role type `job`: `params` and `schedule` describe a job, `planner` decides when it runs, `execution` performs one
run, and `job_role` connects them.
"""
