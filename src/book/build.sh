#!/usr/bin/env bash
# Builds the course and the manual as a book in target/book/html/, which can be published as it is:
#
#     src/book/build.sh           build the book
#     src/book/build.sh --open    also open it in a browser
#
# mdBook renders the Markdown of one folder, but the pages link to code all over the repository. So
# this script copies the pages to a folder with the repository's layout, where their relative links
# stay valid. There it wraps each linked file in a page of its own: `leader.rs` in `leader.rs.md`.
#
# This script must work with bash 3.2 and the tools of macOS.

# `sh SCRIPT` ignores the first line, and may start a shell that lacks the features of bash.
[ -n "${BASH_VERSION-}" ] || exec bash "$0" "$@"

set -euo pipefail
CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# `cargo install` puts mdBook here, but the directory may not be in PATH until the next login.
PATH=$PATH:${HOME-}/.cargo/bin

repository=$PWD
book=target/book
pages=$book/pages
sidebar=$pages/SUMMARY.md
# The target of a link to a file that needs a wrapper. A web address has a colon.
wrapped_target='[^ :()]+\.(rs|sh|txt|patch|yaml|conf|service|dockerfile)'

# mdBook gives each block of code a button that copies all of it, but prompts and output cannot be
# pasted into a shell. So this filter splits each `console` or `text` block. A command gets a block
# of its own, whose prompt is drawn by book.css. Output gets no <code>, and so no button.
split_transcripts() {
    awk '
        function escape(text) {
            gsub(/&/, "\\&amp;", text)
            gsub(/</, "\\&lt;", text)
            gsub(/>/, "\\&gt;", text)
            return text
        }

        # Prints the current line as output. The class hljs has the colours of code in each theme.
        function print_output(    tags) {
            tags = in_output ? "" : "<pre class=\"output\"><samp class=\"hljs\">"
            print indent tags escape(substr($0, length(indent) + 1))
            in_output = 1
        }

        function end_output() {
            if (in_output) print indent "</samp></pre>"
            in_output = 0
        }

        # Prints the command on the current line, and reads the lines on which it continues.
        function print_command(    prompt, command) {
            prompt = $1
            command = substr($0, length(indent prompt) + 2)
            while (command ~ /\\$/ && (getline) > 0) command = command "\n" $0

            end_output()
            printf "%s<pre class=\"command\">", indent
            printf "<code class=\"nohighlight\" data-prompt=\"%s\">", escape(prompt)
            print escape(command) "</code></pre>"
        }

        /^ *```(console|text)$/ {
            in_block = 1
            indent = substr($0, 1, index($0, "`") - 1)
            print indent "<div class=\"transcript\">\n"
            next
        }
        !in_block { print; next }
        /^ *```$/ { end_output(); print "\n" indent "</div>"; in_block = 0; next }

        # The prompts of a shell, such as `$` or `1$`, and of the client, such as `>` or `[3](TX)>`.
        /^ *[0-9]?\$ / || /^ *(\[[0-9]+\])?(\(TX\))?> / { print_command(); next }
        { print_output() }
    '
}

# Copies a page, and redirects its links to the wrappers. A link is either `[label]: target` or
# `[text](target)`.
copy_page() {
    local page=$1
    mkdir -p "$pages/$(dirname "$page")"
    sed -E -e "s/^(\[.*\]: $wrapped_target)\$/\1.md/" \
        -e "s/(\]\($wrapped_target)\)/\1.md)/g" "$page" |
        split_transcripts >"$pages/$page"
}

# Prints the files to which a page links and which need a wrapper, as paths in the repository.
print_linked_files() {
    local page=$1 target
    # grep fails if the page has no such link.
    { grep -oE "\]: $wrapped_target\$|\]\($wrapped_target\)" "$page" || true; } | tr -d ']:() ' |
        while read -r target; do
            target=$repository/$(dirname "$page")/$target
            if [[ ! -f $target ]]; then
                echo "$page links to a file that does not exist: $target" >&2
                exit 1
            fi

            cd "${target%/*}"
            target=$PWD/${target##*/}
            echo "${target#"$repository"/}"
        done
}

print_code_block() {
    local file=$1 language=$2
    # The fence is made of tildes, because the file may contain fences of backticks.
    printf '\n~~~~%s\n%s\n~~~~\n\n' "$language" "$(<"$file")"
}

# Writes the wrapper of a file, with the text on standard input, and lists it in the sidebar.
add_wrapper() {
    local file=$1 title=$2
    mkdir -p "$(dirname "$pages/$file")"
    printf "# %s\n\n\`%s\`\n\n%s\n" "$title" "$file" "$(cat)" >"$pages/$file.md"
    echo "  - [$title]($file.md)" >>"$sidebar"

    # Code and scripts would crowd the lessons out of the search results.
    echo "\"$file.md\".enable = false" >>"$book/book.toml"
}

# Wraps a script such as `08_figure_8.txt`.
wrap_script() {
    local file=$1
    {
        # The highlighting of this language sets comments and commands apart.
        print_code_block "$file" properties
        echo "[All scripts](README.md), and [their notation](README.md#the-notation)."
    } | add_wrapper "$file" "$(basename "$file" .txt | tr _ ' ')"
}

# Wraps a source file or a patch, with line numbers.
wrap_code() {
    local file=$1 title=$2
    {
        printf '<div class="listing"><pre class="line-numbers">'
        awk '{ print NR }' "$file"
        echo '</pre>'
        # The extension names the language. In `rust`, unlike `rs`, mdBook would hide some lines.
        print_code_block "$file" "${file##*.}"
        echo '</div>'
    } | add_wrapper "$file" "$title"
}

if ! command -v mdbook >/dev/null; then
    echo "The book is built with mdBook, which is not installed. To install it, run:" >&2
    echo "    cargo install mdbook --version 0.5.4 --locked" >&2
    echo "Or open src/book/README.md in a Markdown viewer: the pages are the same." >&2
    exit 1
fi

rm -rf "$book"
mkdir -p "$pages/src/book"
sed 's/^src = .*/src = "pages"/' src/book/book.toml >"$book/book.toml"
cp src/book/assets/book.css "$book"
cp -R src/book/assets "$pages/src/book"
find src/book/patches -name '*.patch' >"$book/files"

# The paths in SUMMARY.md start at src/book/, and those in its copy at the repository.
link_to_page='\]\((.*\.md)\)'
sed -e 's|](|](src/book/|' -e 's|book/\.\./||' -e 's|src/\.\./||' src/book/SUMMARY.md |
    while IFS= read -r line; do
        echo "$line" >>"$sidebar"
        [[ $line =~ $link_to_page ]] || continue
        page=${BASH_REMATCH[1]}

        copy_page "$page"
        print_linked_files "$page" >>"$book/files"
        if [[ $page == */scripts/README.md ]]; then
            for script in "${page%/*}"/*.txt; do
                wrap_script "$script"
            done
        fi
    done

echo '- [Patches]()' >>"$sidebar"
grep '\.patch$' "$book/files" | sort -uV | while read -r file; do
    wrap_code "$file" "${file#src/book/patches/}"
done

echo '- [Source files]()' >>"$sidebar"
sort -u "$book/files" | while read -r file; do
    if [[ ! -f $pages/$file.md ]]; then
        wrap_code "$file" "${file#src/}"
    fi
done

mdbook build "$book" "$@"
echo "The book is at $repository/$book/html/index.html"
