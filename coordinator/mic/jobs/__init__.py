"""The coordinator's part of jobs: it collects their results and delivers requests. Servers schedule jobs themselves."""
