# `make docs` builds the manual with these settings. The site loads nothing from another host.
site_name: Tiercast manual
docs_dir: ../docs
use_directory_urls: false
strict: true
validation: {anchors: warn, absolute_links: warn, unrecognized_links: warn}
theme: {name: null, custom_dir: theme}
plugins:
  - search: {separator: '\W+'}
hooks: [manual.py]
markdown_extensions:
  - sane_lists
  - pymdownx.superfences
  - pymdownx.highlight: {use_pygments: false}
  - toc: {slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}}
