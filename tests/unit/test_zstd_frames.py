"""Small data is stored in a frame of zstd without being compressed."""

from coordinator import zstd


def test_the_library_reads_an_uncompressed_frame_of_every_size_to_its_end():
    for size in range(zstd.SMALL_BYTES + 1):
        data, reader = (bytes(range(251)) * 9)[:size], zstd.ZstdDecompressor()
        assert reader.decompress(zstd.uncompressed(data)) == data
        assert (reader.eof, reader.unused_data) == (True, b"")
