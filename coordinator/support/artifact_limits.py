"""The limits of artifacts, each with its reason."""

ARTIFACT_BYTES = 8 * 1024**3  # unpacked; a server needs room for two versions and a pack
ARTIFACT_ENTRIES = 500_000  # files, links and folders; each costs a worker about 1 KiB of memory
ARTIFACT_MANIFEST_BYTES = 96 * 1024 * 1024  # 150 bytes for the path of each of those entries
ARTIFACT_PATH_BYTES = 2048  # half of PATH_MAX, which leaves room for the server's directory
ARTIFACT_NAME_CHARACTERS = 128  # as a tag of a container image
ARTIFACTS = 10_000  # one response lists them all, in about 2 MiB
ARTIFACTS_PER_ROLE = 8  # an ack names those of up to ACK_ROLES roles
BANDWIDTH_MIN_KBIT = 32  # the smallest chunk then takes a second, so a dozen transfers can share it
ARCHIVE_RATIO = 200  # programs and text compress by a factor of 3 to 20, and zeros by 1,000 or more
ARCHIVE_RATIO_FROM_BYTES = 64 * 1024 * 1024  # a smaller archive is harmless at any ratio
