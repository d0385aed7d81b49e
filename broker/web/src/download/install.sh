#!/bin/sh
# Installs Selvedge from this cluster's packages. On Linux, arguments are passed on to `selvedge` afterwards:
#
#   curl -fsS @URL@/download/install.sh | sudo sh -s join access.example.com
#
# On a Mac, they are those of the archive's install.sh: [--service] [CLUSTER [PIN]].
set -eu

url='@URL@'
packages='@PACKAGES@'
# The release keys that the broker trusts, for a machine that has none.
broker_keys='@KEYS@'

stop() {
  echo "install: $*" >&2
  exit 2
}

has() { command -v "$1" >/dev/null; }

# Prints the name of the package in a format for this machine.
offered() {
  for name in $packages; do
    case $name in *_"$architecture.$1") echo "$name" && return 0 ;; esac
  done
  return 1
}

sha256() { if has sha256sum; then sha256sum; else shasum -a 256; fi; }

# Prints the name of the package that suits this machine best.
choose() {
  if [ "$system" = Darwin ]; then
    offered macos.tar.gz
  else
    { has dpkg && offered deb; } || { has rpm && offered rpm; } || offered tar.gz
  fi
}

# Prints the file with the release keys that this machine trusts.
key_file() {
  for folder in /etc /usr/local/share /usr/share; do
    [ -e "${DESTDIR:-}$folder/selvedge/release.pub" ] && echo "${DESTDIR:-}$folder/selvedge/release.pub" && return 0
  done
  return 1
}

# Prints the first of the programs that can check a signature here.
verifier() {
  { has minisign && echo minisign; } ||
    { openssl pkeyutl -help 2>&1 | grep -q rawin && echo openssl; } ||
    { perl -MMath::BigInt -MDigest::SHA -MMIME::Base64 -e 'pack "Q", 0' 2>/dev/null && echo perl; }
}

# Checks the manifest's signature with the minisign public key $1. In both, an algorithm and a key ID precede the Ed25519 bytes.
is_signed_by() {
  case $verifier in
  minisign) minisign -V -P "$1" -m "$dir/manifest" ;;
  openssl)
    # OpenSSL needs a DER header before the key.
    { echo MCowBQYDK2VwAyEA | base64 -d && echo "$1" | base64 -d | tail -c 32; } >"$dir/key"
    sed -n 2p "$dir/manifest.minisig" | base64 -d | tail -c 64 >"$dir/signature"
    openssl dgst -blake2b512 -binary -out "$dir/digest" "$dir/manifest" &&
      openssl pkeyutl -verify -rawin -pubin -keyform DER -inkey "$dir/key" -sigfile "$dir/signature" -in "$dir/digest"
    ;;
  *) verify_with_perl "$1" "$(sed -n 2p "$dir/manifest.minisig")" "$dir/manifest" ;;
  esac
}

# For macOS, and Linux without OpenSSL 3. BLAKE2b-512 is from RFC 7693, Ed25519 from RFC 8032.
verify_with_perl() {
  perl - "$@" <<'PERL'
use strict;
use Digest::SHA 'sha512';
use Math::BigInt;
use MIME::Base64;

sub sum { use integer; $_[0] + $_[1] + ($_[2] // 0) }
sub rotate { $_[0] >> $_[1] | $_[0] << (64 - $_[1]) }
sub blake2b {
  my ($data) = @_;
  my @iv = map hex, qw(6a09e667f3bcc908 bb67ae8584caa73b 3c6ef372fe94f82b a54ff53a5f1d36f1
    510e527fade682d1 9b05688c2b3e6c1f 1f83d9abfb41bd6b 5be0cd19137e2179);
  my @sigma = qw(0123456789abcdef ea489fd61c02b753 b8c052fdae367194 7931dcbe265a40f8 905724afe1bc683d
    2c6a0b834d75fe19 c51fed4a0763928b db7ec13950f4862a 6fe9b308c2d714a5 a2847615fb9e3cd0);
  my ($done, @h) = (0, $iv[0] ^ 0x01010040, @iv[1 .. 7]);
  do {
    my $block = substr $data, $done, 128;
    my @m = unpack 'Q<16', pack 'a128', $block;
    my @v = (@h, @iv);
    $v[12] ^= $done += length $block;
    $v[14] = ~$v[14] if $done == length $data;
    for my $round (0 .. 11) {
      my @words = @m[map hex, split //, $sigma[$round % 10]];
      for (qw(048c 159d 26ae 37bf 05af 16bc 278d 349e)) {
        my ($i, $j, $k, $l) = map hex, split //;
        for my $bits ([32, 24], [16, 63]) {
          $v[$i] = unpack 'Q', pack 'q', sum($v[$i], $v[$j], shift @words);
          $v[$l] = rotate($v[$l] ^ $v[$i], $bits->[0]);
          $v[$k] = unpack 'Q', pack 'q', sum($v[$k], $v[$l]);
          $v[$j] = rotate($v[$j] ^ $v[$k], $bits->[1]);
        }
      }
    }
    $h[$_] ^= $v[$_] ^ $v[$_ + 8] for 0 .. 7;
  } while $done < length $data;
  pack 'Q<8', @h;
}

my ($zero, $one, $two) = map Math::BigInt->new($_), 0 .. 2;
my $p = $two**255 - 19;
my $order = $two**252 + Math::BigInt->new('27742317777372353535851937790883648493');
sub number { Math::BigInt->new('0x' . unpack 'H*', scalar reverse $_[0]) }
sub inverse { ($_[0] % $p)->bmodinv($p) }
my $d = -121665 * inverse($one * 121666) % $p;
sub point {
  my $y = number($_[0]) % $two**255;
  my $square = ($y * $y - 1) * inverse($d * $y * $y + 1) % $p;
  my $x = $square->copy->bmodpow(($p + 3) / 8, $p);
  $x = $x * $two->copy->bmodpow(($p - 1) / 4, $p) % $p if $x * $x % $p != $square;
  die "not a point\n" unless $y < $p && $x * $x % $p == $square;
  $x = $p - $x if $x % 2 != ord(substr $_[0], 31) >> 7;
  [$x, $y, $one, $x * $y % $p];
}
sub add {
  my ($x, $y, $z, $t, $X, $Y, $Z, $T) = map @$_, @_;
  my ($A, $B, $C, $D) = map $_ % $p, ($y - $x) * ($Y - $X), ($y + $x) * ($Y + $X), 2 * $t * $T * $d, 2 * $z * $Z;
  my ($E, $F, $G, $H) = ($B - $A, $D - $C, $D + $C, $B + $A);
  [map $_ % $p, $E * $F, $G * $H, $F * $G, $E * $H];
}
sub multiple {
  my ($factor, $point) = @_;
  my $sum = [$zero, $one, $one, $zero];
  for my $bit (split //, substr $factor->as_bin, 2) {
    $sum = add($sum, $sum);
    $sum = add($sum, $point) if $bit;
  }
  $sum;
}

my ($key, $signature) = map decode_base64($_), @ARGV[0, 1];
die "another key\n" unless length $key == 42 && length $signature == 74 && substr($key, 2, 8) eq substr $signature, 2, 8;
my ($public, $r, $s) = (substr($key, 10), substr($signature, 10, 32), number(substr $signature, 42));
open my $file, '<:raw', $ARGV[2] or die "$!\n";
my $hash = number(sha512($r, $public, blake2b(do { local $/; <$file> }))) % $order;
my $left = multiple($s, point("\x58" . "\x66" x 31));
my $right = add(point($r), multiple($hash, point($public)));
my @equal = grep { ($left->[$_] * $right->[2] - $right->[$_] * $left->[2]) % $p == 0 } 0, 1;
exit($s < $order && @equal == 2 ? 0 : 1);
PERL
}

check_signature() {
  if keys="$(key_file)"; then
    trusted="in $keys"
  elif [ -n "$broker_keys" ]; then
    keys="$dir/keys" trusted="that the broker trusts"
    echo "$broker_keys" | tr ' ' '\n' >"$keys"
  else
    stop "cannot check the signature without a release key: copy the release's release.pub to /etc/selvedge on the broker"
  fi
  verifier="$(verifier)" || stop "cannot check the signature: install minisign, OpenSSL 3 or perl, and try again"
  while read -r key || [ -n "$key" ]; do
    case $key in RW*) is_signed_by "${key%%[[:space:]]*}" >/dev/null 2>&1 && return ;; esac
  done <"$keys"
  stop "$manifest is not signed by a key $trusted"
}

# Checks the package against its release's signed manifest.
verify() {
  manifest="${package%_*}.manifest.json"
  for suffix in '' .minisig; do
    curl -fs --retry 5 -o "$dir/manifest$suffix" "$url/download/$manifest$suffix" ||
      stop "cannot download $manifest$suffix: copy the manifest and its signature to the broker"
  done
  check_signature
  actual="$(sha256 <"$dir/$package")"
  tr -d ' \n' <"$dir/manifest" | tr '{' '\n' | grep -F "\"$package\"" | grep -qF "\"${actual%% *}\"" ||
    stop "$package does not match $manifest: copy it to the broker again"
}

main() {
  [ "$(id -u)" = 0 ] || stop "this needs root: run it with sudo"
  system="$(uname -s)"
  case "$system $(uname -m)" in
  "Linux x86_64" | "Darwin x86_64") architecture=amd64 ;;
  "Linux aarch64" | "Darwin arm64") architecture=arm64 ;;
  *) stop "this script is only for Linux and macOS on x86-64 and arm64: see $url/download" ;;
  esac
  [ "$system ${1:-}" != "Darwin join" ] || stop "this command is for Linux: find the macOS command at $url/download"
  package="$(choose)" || stop "the cluster has no package for this machine: see $url/download"
  dir="$(mktemp -d)"
  trap 'rm -rf "$dir"' EXIT
  echo "install: downloading $package" >&2
  curl -fsS --retry 5 --speed-limit 1000 --speed-time 60 -o "$dir/$package" "$url/download/$package"
  verify
  program=/usr/bin/selvedge
  case $package in
  *.deb) dpkg --refuse-downgrade --skip-same-version --install "$dir/$package" ;;
  *.rpm) rpm --upgrade --replacepkgs "$dir/$package" ;;
  *.macos.tar.gz)
    tar -xzf "$dir/$package" -C "$dir" --strip-components=1 --no-same-owner
    sh "$dir/install.sh" "$@"
    return
    ;;
  *)
    program=/usr/local/bin/selvedge
    tar -xzf "$dir/$package" -C /usr/local --strip-components=1 --no-same-owner --no-overwrite-dir
    ;;
  esac
  [ $# = 0 ] || "$program" "$@"
}

# Last, so that a script that was cut short does nothing.
main "$@" </dev/null
