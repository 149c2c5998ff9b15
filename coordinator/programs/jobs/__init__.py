"""Collects the results of jobs from the servers, and sends the servers requests to run jobs. The servers start
scheduled runs themselves, without the coordinator.
"""
