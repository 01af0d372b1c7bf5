# Zensical's settings. docs/build_site.py adds the name with the version, and the navigation, which it reads from docs/README.md.
site_description: A Swarm-style container orchestrator in Python
docs_dir: pages
site_dir: html
strict: true
theme:
  font: false # Web fonts would be loaded from another host.
  features: [navigation.tabs, navigation.footer, navigation.top, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css: [assets/extra.css]
# With these, the site and its search also work when they are opened as files.
plugins: [search, offline]
extra:
  polyfills: [assets/iframe-worker.js]
# Only what GitHub renders too.
markdown_extensions:
  - tables
  - toc: {permalink: true, toc_depth: 3, slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}}
  - pymdownx.highlight
  - pymdownx.superfences: {custom_fences: [{name: mermaid, class: mermaid}]}
