#!/bin/sh
# mirrors.sh: prints the URLs of the Debian mirrors that apt is configured to use. Until apt has
# downloaded its lists, these cannot be told from other repositories, so it prints those as well.
format='$(REPO_URI)'
{
  apt-get indextargets --format "$format" 'Origin: Debian' 'Label: Debian' | grep -v '^cdrom:' ||
    apt-get indextargets --format "$format" --no-release-info 'Component: main' |
    grep -vxF "$(apt-get indextargets --format "$format")"
} | awk '!/^cdrom:/ && !seen[$0]++'
