"""Lets the shell complete file names wherever Tiercast has no completion of its own."""

from click import shell_completion


class _FileFallbackCompletion(shell_completion.ShellComplete):
    def get_completions(self, args: list[str], incomplete: str) -> list[shell_completion.CompletionItem]:
        items = super().get_completions(args, incomplete)
        if items or incomplete.startswith("-"):
            return items
        return [shell_completion.CompletionItem(incomplete, type="file")]


def register() -> None:
    """Replace click's completion for each supported shell."""
    for shell in (shell_completion.BashComplete, shell_completion.ZshComplete, shell_completion.FishComplete):
        shell_completion.add_completion_class(type(shell.__name__, (_FileFallbackCompletion, shell), {}))
