name: Tools
description: Provides the tested Rust, Node.js, micromamba, a browser and disk space.

runs:
  using: composite
  steps:
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # Ubuntu's Chromium is a snap.
    - run: echo "FLOTILLA_CHROMIUM=$(command -v google-chrome)" >>"$GITHUB_ENV"
      shell: bash
    - run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
      shell: bash
