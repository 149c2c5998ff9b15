"""The drill's step for passwords: those of a file reach its program, and appear in no output, key or history."""

import json

WORDS = ("Xk3vT9qLm2Rw", "Zp7nB4sYc8Hd")
UNANSWERED = 3  # the exit code


def apply_files(system):
    """Apply a file of Laravel and one of Spring, rotate their passwords, and return the violations."""
    printed, violations = [], []

    def run(*words, code=0):
        def attempt():
            ran = system.world.run(*words)
            printed.append(str(ran))
            return ran.code == code

        system.wait(attempt, f"`{' '.join(words[:3])}`")

    def start(folder, *options):
        return system.wait(
            lambda: system.world.run("kv", "exec", folder, *options).out or None, f"a program of {folder}"
        )

    laravel, spring = system.world.root / "laravel.env", system.world.root / "application.yml"
    for word, options in zip(WORDS, (("--secrets",), ()), strict=True):
        laravel.write_text(f"DB_HOST=db\nDB_PASSWORD={word}\nDB_URL=mysql://a:${{DB_PASSWORD}}@db\n", encoding="utf-8")
        spring.write_text(f"spring: {{datasource: {{username: a, password: {word}}}}}\n", encoding="utf-8")
        if options:
            run("kv", "apply", str(laravel), "laravel/", "--yes", code=UNANSWERED)
        for file, folder in ((laravel, "laravel/"), (spring, "spring/")):
            run("kv", "apply", str(file), folder, "--yes", "--no-wait", *options)
        if start("laravel/", "--keep-names", "--", "printenv", "DB_URL").strip() != f"mysql://a:{word}@db":
            violations.append("the program of laravel/ has not got the current password")
        found = json.loads(start("spring/", "--env-json", "SETTINGS", "--", "printenv", "SETTINGS"))
        if found["spring"]["datasource"].get("password") != word:
            violations.append("the program of spring/ has not got the current password")
    for folder in ("laravel/", "spring/"):
        run("kv", "get", folder, "--prefix")
        run("kv", "history", folder, "--prefix")
    return violations + [f"a command has printed a password: {one}" for one in printed if any(map(one.count, WORDS))]
