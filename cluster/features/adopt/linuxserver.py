"""The linuxserver images that are documented to support `FILE__` variables.

The manuals of other images, such as `socket-proxy` and `ffmpeg`, do not mention these variables.
"""

from typing import Final

_NAMES: Final = """
adguardhome-sync airsonic airsonic-advanced altus apprise-api ardour audacity azahar babybuddy
bambustudio bazarr beets bitcoin-knots blade-of-agony blender boinc booksonic booksonic-air
bookstack brave budge calibre calibre-web calligra changedetection.io chevereto chrome chromium
citron clarkson cloud9 code-server codimd cops couchpotato cura daapd darktable davos ddclient
deluge digikam dillinger diskover dogwalk dokuwiki dolphin domoticz doplarr doplarr_rs
dosbox-staging doublecommander duckdns duckstation duplicati eden emby embystat emulatorjs endlessh
fail2ban faster-whisper feed2toot ferdium filezilla firefox fleet flexget flycast foldingathome
freecad freetube freshrss gimp github-desktop gitqlient gmail-order-bot grav grocy guacd gzdoom
habridge handbrake headphones healthchecks hedgedoc heimdall helium hishtory-server homeassistant
htpcmanager hydra inkscape intellij-idea ipfs jackett jellyfin joplin kali-linux kanzi kasm kavita
kdenlive keepassxc kicad kimai kometa krita lazylibrarian ldap-auth letsencrypt libreoffice
librespeed librewolf lidarr limnoria lm-studio lollypop luanti lychee mame manyfold mariadb
mastodon mediaelch medusa melonds minetest minisatip modrinth monica msedge mstream mullvad-browser
musicbrainz muximux mylar mylar3 mysql-workbench nano nano-discord-bot nano-wallet netbootxyz
netbox nextcloud nginx ngircd nntp2nntp nzbget nzbhydra2 obsidian ombi onlyoffice openshot
openssh-server openvpn-as openvscode-server opera orcaslicer organizr oscam overseerr pairdrop
paperless-ng paperless-ngx papermerge pcsx2 pelorus photoshow phpmyadmin pidgin piper piwigo
pixapop planka plex plex-meta-manager ppsspp projectsend prowlarr pwndrop pycharm pydio pydio-cells
pyload pyload-ng pylon qbittorrent qdirstat quassel-core quassel-web radarr raneto rawtherapee
rdesktop readarr remmina requestrr resilio-sync retroarch rpcs3 rsnapshot rustdesk rutorrent
sabnzbd scrutiny scummvm sealskin series-troxide shadps4 sickchill sickgear signal
smokeping snapdrop snipe-it sonarr speedtest-tracker spotube sqlitebrowser steam steamos swag
synclounge syncthing syslog-ng taisun tautulli telegram tester thelounge thunderbird transmission
tvheadend ubooquity ungoogled-chromium unifi-controller unifi-network-application vivaldi vlc
vscode vscodium vscodium-web webcord webgrabplus webstation webtop weixin wikijs winegui wireguard
wireshark wps-office xbackbone xemu yaak your_spotify zen znc zotero
"""
LINUXSERVER_IMAGES: Final = tuple(
    f"linuxserver/{name}"
    for name in (*_NAMES.split(), "shotcut")  # codespell:ignore
)
