"""Lists the defects that were measured in stock pysyncobj 0.3.17, by the name of the test for each.

Each test runs one scenario on our store, where it must pass, and on pysyncobj, where the same assertion must fail. This
detects both a defect that pysyncobj has fixed and a test that would miss the defect in our store.
"""

import contextlib
from collections.abc import Iterator
from typing import Final


class DefectError(AssertionError):
    """The assertion that checks for a known defect has failed."""


@contextlib.contextmanager
def fails_on_pysyncobj() -> Iterator[None]:
    """Wrap the assertion that must fail on pysyncobj. Every other assertion must pass on pysyncobj too."""
    try:
        yield
    except AssertionError as error:
        raise DefectError(str(error)) from error


BY_TEST: Final = {
    # Durability
    "test_acknowledged_writes_survive_a_power_cut": (
        "pysyncobj never syncs its files: a power cut lost all of 21,046 acknowledged puts"
    ),
    "test_acknowledged_writes_survive_kills_during_snapshots": (
        "pysyncobj clears the journal at startup unless its first entries match the snapshot, and the process that "
        "writes the snapshot outlives its parent: 11 of 12 kills lost acknowledged puts"
    ),
    "test_a_vote_survives_a_power_cut": ("pysyncobj writes the term and the vote, but never syncs them"),
    "test_a_member_with_a_corrupt_vote_record_does_not_vote_twice": (
        "pysyncobj silently ignores a corrupt record of the term and the vote, so the member votes twice in one term"
    ),
    "test_a_corrupt_value_on_disk_is_never_returned": ("pysyncobj stores no checksums, so it applies corrupt records"),
    "test_a_store_with_a_snapshot_but_no_journal_fails_to_open": (
        "pysyncobj recreates a missing journal, and silently loses the acknowledged writes after the snapshot"
    ),
    "test_a_member_of_a_group_cannot_be_opened_as_a_single_member": (
        "pysyncobj takes the membership only from its settings, so one of three members can be opened alone and then "
        "acknowledges writes without a quorum"
    ),
    "test_a_member_with_an_empty_disk_fails_to_start": (
        "pysyncobj identifies a member by its address, so a member with an empty disk rejoins as the same voter "
        "without knowing its earlier votes"
    ),
    "test_a_newer_version_reads_the_log_of_an_older_version": (
        "pysyncobj numbers the replicated methods in alphabetical order, so a new method changes the meaning of an "
        "existing log"
    ),
    # Raft messages
    "test_a_duplicate_append_does_not_truncate_committed_entries": (
        "pysyncobj truncates the log after every append: a duplicate of an old append removed committed entries, and "
        "the member then voted for a candidate that lacked them"
    ),
    "test_a_duplicate_vote_is_counted_once": ("pysyncobj counts votes without recording the voters"),
    "test_an_append_response_from_an_earlier_term_commits_nothing": (
        "pysyncobj's response to an append contains no term"
    ),
    # Responses
    "test_a_command_that_cannot_be_applied_does_not_block_later_commands": (
        "if a replicated method raises an exception, every member of pysyncobj retries it indefinitely, even after a "
        "restart"
    ),
    "test_a_command_is_applied_once_even_if_its_callback_raises": (
        "if a callback raises an exception, pysyncobj does not record the entry as applied, and applies it again"
    ),
    "test_every_member_reads_an_acknowledged_write_immediately": (
        "pysyncobj reads locally: 38 of 100 reads on a follower were stale immediately after the acknowledgement"
    ),
    "test_a_partitioned_leader_does_not_return_a_stale_value": (
        "a partitioned leader of pysyncobj keeps responding as the leader for 30 s"
    ),
    "test_a_write_whose_response_is_lost_reports_an_unknown_outcome": (
        "pysyncobj reported `the leader has changed without command commit` for 57 of 1,720 commands although they "
        "had been committed"
    ),
    "test_a_value_of_any_size_is_replicated_without_errors": (
        "pysyncobj splits an entry above 64 KiB by the size of its command instead of its frame, so several parts are "
        "marked as the last one, and the receivers fail until the real last part arrives"
    ),
    # The peer port
    "test_an_unauthenticated_peer_cannot_run_code": ("pysyncobj unpickles whatever reaches its port, before any check"),
    "test_the_store_works_without_pickle": (
        "pysyncobj uses pickle for its messages, its log, its snapshots and its record of the term and the vote"
    ),
    "test_a_compression_bomb_from_an_unauthenticated_peer_uses_little_memory": (
        "pysyncobj decompresses frames without a size limit"
    ),
    "test_a_frame_that_announces_two_gib_is_not_buffered": (
        "pysyncobj accepts any frame length, and buffers the data until the frame is complete"
    ),
    "test_an_unauthenticated_peer_cannot_add_a_member": (
        "pysyncobj lets any client add a member, and a single member stops responding after it has added an "
        "unreachable one"
    ),
    "test_members_are_added_at_most_one_at_a_time": (
        "pysyncobj never sets its flag for a membership change in progress: it accepted three simultaneous additions"
    ),
}
