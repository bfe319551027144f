# The site's settings. `./run docs` copies them to build/docs, and adds the menu.
site_name: Sentrio
site_description: A Redis-compatible data server and cluster that loses no acknowledged write.
copyright: Sentrio is free software under the BSD 3-Clause license.
docs_dir: sources
site_dir: site
extra_css: [assets/site.css]

theme:
  # Web fonts would come from another server.
  font: false
  logo: assets/logo.svg
  favicon: assets/logo.svg
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - navigation.tabs.sticky
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: custom
      toggle: { icon: lucide/sun, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: custom
      toggle: { icon: lucide/moon, name: Switch to light mode }

validation:
  invalid_links: true
  invalid_link_anchors: true

# Only what GitHub renders too, with the same anchors.
markdown_extensions:
  - tables
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

