"""What the generator knows of the document's keys and of the options of a change.

`test_chain_vocabulary.py` requires an entry for every key and option of the product. An entry is one of these:

- A tuple of values, which the generator draws. For a key, the steps `set_key` and `omit` use them. For an option,
  `True` stands for a flag.
- `OMITTED`, for a key that the first document has and that `omit` may remove.
- `STEP`, if the first document or a step of its own uses the key or the option.
- A sentence that says why the simulation cannot use it.
"""

STEP = "a step or the first document uses it"
OMITTED = "the step `omit` removes it"
NOT_SIMULATED = "the simulated programs have no users, limits, files, hooks or probes other than TCP"
UNUSED = "no step uses it yet"
DISPLAY = "it changes only the dialogue with the operator"


def _all(entry, names):
    return dict.fromkeys(names.split(), entry)


KEYS = {
    "Document": {
        **_all(STEP, "schema general domains templates sites servers roles structure rollout keys"),
        **_all(STEP, "variables exec site_templates notify applications"),
        **_all(UNUSED, "aliases requirements overrides"),
        "grants": STEP,
        "transition": "only the migration planner writes it",
    },
    "Application": _all(STEP, "variables sites rollout window templates"),
    "Grant": {"users": STEP, "keys": UNUSED},
    "ApplicationSite": _all(STEP, "variables"),
    "ApplicationRollout": {
        **_all(STEP, "stages stage_time keep keep_per auto_revert replace"),
        **_all(UNUSED, "by window"),
    },
    "Receiver": {
        **_all(STEP, "url after severity heartbeat"),
        **_all(UNUSED, "format sites to from ca proxy web_url applications insecure_skip_verify"),
    },
    "SecretUrl": {"secret": UNUSED},
    "Rollout": {
        "stages": (
            "1,rest",
            "rest",
            "50%,rest",
            "site:b1,rest",
            "label:ring=pilot,rest",
            "label:ring=main,rest",
        ),
        "keep": (1, 2),
        "keep_per": ("site", "system"),
        "by": ("site", "server"),
        "window": ("22:00-05:00",),
        "auto_revert": (True,),
        "replace": (True,),
        "stage_time": STEP,
    },
    "Site": {
        "description": ("a branch",),
        "bandwidth": ("2Mbit",),
        "cluster_address": "only the master site can have it, and it changes only certificates",
        **_all(OMITTED, "window labels"),
        **_all(STEP, "like type domains timezone network names variables servers roles uplink"),
        **_all(UNUSED, "heartbeat exec structure former new"),
    },
    "Server": {
        "labels": ({"rack": "a"},),
        **_all(STEP, "interfaces address public roles"),
        **_all(UNUSED, "control paths former variables name"),
    },
    "Role": {
        "separate": (True,),
        "runs_with": STEP,
        **_all(STEP, "type like order group params run_on name count"),
        **_all(UNUSED, "interface id enabled node variables"),
    },
    "Params": {
        "start_timeout": ("2m",),
        "restart": ("on-failure",),
        "drift": ("repair",),
        "data_directory": STEP,
        "lease": ("50s",),
        "sandbox": ({"no_new_privileges": True, "private_tmp": True, "read_only_system": True},),
        "voters": ({"exclude": ["b1c"]},),
        **_all(OMITTED, "synced promote position stateful"),
        **_all(STEP, "command environment directory artifacts secrets ready stop restart_when standby"),
        **_all(STEP, "schedule parameters retries retry_delay follows settings settings_turns"),
        **_all(NOT_SIMULATED, "files reload check applied health pre_start post_stop"),
        **_all(NOT_SIMULATED, "user group umask nice io_priority limits metrics"),
        **_all(UNUSED, "settings_json settings_keep_names start_after keys standby_on spread timeout catch_up"),
        **_all(STEP, "identity group_identity"),
    },
    "Ready": {
        **_all(STEP, "tcp interval"),
        "address": UNUSED,
        **_all(NOT_SIMULATED, "exec after http notify done timeout failures restart_after"),
    },
    "Metrics": _all(NOT_SIMULATED, "port path address"),
    "Stop": {**_all(STEP, "timeout scope delay"), "signal": UNUSED},
    "Sandbox": _all(STEP, "no_new_privileges private_tmp read_only_system"),
    "RestartWhen": {**_all(STEP, "exec give_up"), "references": "only the compiler writes it"},
    "Secret": {**_all(STEP, "from generate environment"), "pin": UNUSED},
    "Voters": {"exclude": STEP, "only": UNUSED},
    "IcParams": {**_all(STEP, "etcd_port etcd_tokens etcd_scopes"), "port": UNUSED},
    "MicParams": {
        "etcd_certificates": STEP,
        **_all(UNUSED, "port etcd_port"),
        **_all(NOT_SIMULATED, "etcd_plain_port certificate certificate_key"),
    },
    "Names": {"server": STEP, "role": UNUSED},
    "General": {"master_domain": STEP},
    "Domain": {"fqdn": STEP, "description": UNUSED},
    "Keys": {**_all(STEP, "publish report outbox history"), "schemas": UNUSED},
    "Exec": {**_all(STEP, "user upload"), **_all(NOT_SIMULATED, "roles ports")},
    **_all(NOT_SIMULATED, "File Http Limits"),
    **_all(UNUSED, "Aliases Requirements Override Transition PublicAddress PublicPorts Selection"),
    **_all(UNUSED, "Parameter GreeterParams WsParams"),
}
"""By the sections of `tiercast schema`. A sentence in the place of a section stands for all of its keys."""

OPTIONS = {
    "--stages": ("1,rest", "1,rest", "rest", "1,50%,rest", "site:b1,rest", "label:ring=pilot,rest"),
    "--by": ("site", "server"),
    "--keep": (1, 2, 2),
    "--keep-per": ("site", "system"),
    "--auto-revert": (True,),
    "--confirm": ("15s", "30s"),
    "--window": ("22:00-05:00",),
    "--app": STEP,
    "--urgent": (True,),
    "--skip-frozen": (True,),
    "--now": (True,),
    "--replace": (True,),
    **_all(STEP, "--wait --stage-time --prepare --prepared --withdraw --allow-removals --overwrite --server"),
    **_all(DISPLAY, "--timeout --message --yes --dry-run --context --output --help --help-all"),
    **_all("it rejects a written document, and the chain has one", "--add-coordinators --remove-coordinators"),
    **_all(UNUSED, "--draft --if-revision --step --strand --to"),
}
"""The options of `apply` and `rollback`. An option with values must also work for `secret put`."""


def drawn(entries):
    """Return the entries that have values."""
    return {name: values for name, values in entries.items() if isinstance(values, tuple)}
