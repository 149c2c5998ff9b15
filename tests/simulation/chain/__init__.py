"""A whole chain of branches on simulated machines, with an operator, faults and a checker of the product's promises.

- `scenario` reads and writes a chain and a list of steps as text, and `shapes` draws the chain of a seed.
- `generator` chooses steps while a chain runs, and `search` enumerates short sequences of them.
  Both begin in one of the states of `starts`.
- `ordinary_days` writes long stories of everyday work.
- `vocabulary` lists the keys and options that the generator draws.
- `registry` lists the steps that exist. They are defined in `actions`, with one file per family.
- `world` has the servers and the operator's command line, and `document` builds the operator's document.
  `naming`, `example` and `teams` decide how that document is written.
- `programs` and `database` are what the roles run. They write down what they experience in `records`.
- `promises` checks those records, and imports nothing from the product.
- `play` runs one scenario in a child process, and `shrink` makes a failing scenario short.
"""
